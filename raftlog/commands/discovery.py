"""Imports the `commands` modules of the installed apps, so that every process knows every command.

Other packages use that name too, for modules that may need an optional dependency or do something when imported. To
import them all and ignore the errors would hide a mistake in the project's own commands. So a module's source is read
first, and the module is imported only if it imports raftlog, directly or through other code of the project or its apps.
"""

import ast
import importlib
import importlib.util
import pkgutil
import sys
import warnings
from collections.abc import Iterator
from importlib.machinery import ModuleSpec
from pathlib import Path

from django.apps import apps

from raftlog.conf.locations import is_installed


def autodiscover(module: str = "commands") -> None:
    """Import each app's module of this name and its submodules, if they may use raftlog. Raises what they raise."""
    for app in apps.get_app_configs():
        if app.name == "raftlog":  # its package of that name declares none, and is loaded on demand
            continue
        modules = list(_with_submodules(f"{app.name}.{module}"))
        if not _may_use_raftlog(*modules):  # this reads each module of an unrelated package only once
            continue
        for name in modules:
            if name not in sys.modules and _may_use_raftlog(name):
                importlib.import_module(name)


def _may_use_raftlog(*modules: str) -> bool:
    pending, seen = list(modules), set()
    while pending:
        name = pending.pop()
        if name in seen or not _belongs_to_project(name) or (spec := _find(name)) is None:
            continue
        seen.add(name)
        try:
            imported = list(_imports_of(spec))
        except ImportError, SyntaxError, ValueError:
            return True  # a module that cannot be read may have commands, and the import reports any error
        if any(_top_level(each) == "raftlog" for each in imported):
            return True
        pending += imported
    return False


def _with_submodules(name: str) -> Iterator[str]:
    """Yield the name if the module exists, and those of its submodules."""
    if (spec := _find(name)) is None:
        return
    yield name
    locations = spec.submodule_search_locations or []
    children = {module.name for module in pkgutil.iter_modules(locations)}
    # pkgutil omits a directory without __init__.py, which can be imported nevertheless.
    children |= {path.name for location in locations for path in Path(location).glob("*/") if path.name.isidentifier()}
    for child in sorted(children - {"__main__", "__pycache__"}):
        yield from _with_submodules(f"{name}.{child}")


def _belongs_to_project(name: str) -> bool:
    """Return whether a module is the project's own or comes with an app. Other libraries would take long to read."""
    package = _top_level(name)
    if any(_top_level(app.name) == package for app in apps.get_app_configs()):
        return package != "django"
    if package in sys.stdlib_module_names:
        return False
    spec = _find(name)
    return spec is not None and not is_installed(spec.origin or "")


def _top_level(name: str) -> str:
    return name.partition(".")[0]


def _find(name: str) -> ModuleSpec | None:
    """Like importlib.util.find_spec(), but without importing the module's package."""
    if name in sys.modules:
        return getattr(sys.modules[name], "__spec__", None)
    parent = name.rpartition(".")[0]
    if not parent:
        return importlib.util.find_spec(name)
    for location in getattr(_find(parent), "submodule_search_locations", None) or ():
        finder = pkgutil.get_importer(location)
        if finder is not None and (spec := finder.find_spec(name)) is not None:
            return spec
    return None


def _imports_of(spec: ModuleSpec) -> Iterator[str]:
    """Yield the absolute names in a module's import statements. Some are attributes, and not modules."""
    for node in ast.walk(_parse(spec)):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            source = importlib.util.resolve_name("." * node.level + (node.module or ""), spec.parent)
            yield source
            yield from (f"{source}.{alias.name}" for alias in node.names)


def _parse(spec: ModuleSpec) -> ast.Module:
    """Raises ImportError if the module is installed without its source."""
    if spec.origin is None:  # a namespace package
        return ast.parse("")
    source: str | None = getattr(spec.loader, "get_source", lambda name: None)(spec.name)
    if source is None:
        raise ImportError(spec.name)
    with warnings.catch_warnings(action="ignore"):  # such as an invalid escape sequence in another package
        return ast.parse(source)
