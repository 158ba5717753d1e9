"""Reads which modules the project's code imports, without running that code."""

import ast
import importlib.util
import pkgutil
import sys
import warnings
from collections.abc import Iterable, Iterator
from importlib.machinery import ModuleSpec

from django.apps import apps

from raftlog.conf.locations import is_installed


def belongs_to_project(name: str) -> bool:
    """Return whether a module is the project's own or comes with an app. Other libraries would take long to read."""
    package = top_level(name)
    if any(top_level(app.name) == package for app in apps.get_app_configs()):
        return package != "django"
    if package in sys.stdlib_module_names:
        return False
    spec = find_spec(name)
    return spec is not None and not is_installed(spec.origin or "")


def top_level(name: str) -> str:
    return name.partition(".")[0]


def find_spec(name: str) -> ModuleSpec | None:
    """Return a module's spec, or None. Unlike importlib.util.find_spec(), this does not import its package."""
    if name in sys.modules:
        return getattr(sys.modules[name], "__spec__", None)
    parent = name.rpartition(".")[0]
    if not parent:
        return importlib.util.find_spec(name)
    for location in getattr(find_spec(parent), "submodule_search_locations", None) or ():
        finder = pkgutil.get_importer(location)
        if finder is not None and (spec := finder.find_spec(name)) is not None:
            return spec
    return None


def imported_names(spec: ModuleSpec, nodes: Iterable[ast.AST]) -> Iterator[str]:
    """Yield the absolute names in the import statements among a module's `nodes`. Some are attributes, not modules."""
    for node in nodes:
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            source = importlib.util.resolve_name("." * node.level + (node.module or ""), spec.parent)
            yield source
            yield from (f"{source}.{alias.name}" for alias in node.names)


def parse(spec: ModuleSpec) -> ast.Module:
    """Return a module's syntax tree. Raises ImportError if the module is installed without its source."""
    if spec.origin is None:  # a namespace package
        return ast.parse("")
    source: str | None = getattr(spec.loader, "get_source", lambda name: None)(spec.name)
    if source is None:
        raise ImportError(spec.name)
    with warnings.catch_warnings(action="ignore"):  # such as an invalid escape sequence in another package
        return ast.parse(source)
