"""Imports the `commands` modules of the installed apps, so that every process knows every command.

Other packages use that name too, for modules that may need an optional dependency or do something when imported. To
import them all and ignore the errors would hide a mistake in the project's own commands. So a module's source is read
first, and the module is imported only if it imports raftlog, directly or through other code of the project or its apps.
"""

import ast
import importlib
import pkgutil
import sys
from collections.abc import Iterator
from pathlib import Path

from django.apps import apps

from raftlog.commands.import_graph import belongs_to_project, find_spec, imported_names, parse


def autodiscover(module: str = "commands") -> None:
    """Import each app's module of this name and its submodules, if they may use raftlog. Raises what they raise."""
    for name in modules_to_import(module, "raftlog"):
        importlib.import_module(name)


def modules_to_import(module: str, package: str) -> Iterator[str]:
    """Yield each app's module of this name and its submodules, if they may use `package` and are not loaded yet."""
    for app in apps.get_app_configs():
        if app.name == "raftlog":  # its package of that name declares none, and is loaded on demand
            continue
        modules = list(_with_submodules(f"{app.name}.{module}"))
        if not _may_use(package, *modules):  # this reads each module of an unrelated package only once
            continue
        for name in modules:
            if name not in sys.modules and _may_use(package, name):
                yield name


def _may_use(package: str, *modules: str) -> bool:
    pending, seen = list(modules), set()
    while pending:
        name = pending.pop()
        if name in seen or not belongs_to_project(name) or (spec := find_spec(name)) is None:
            continue
        seen.add(name)
        try:
            imported = list(imported_names(spec, ast.walk(parse(spec))))
        except ImportError, SyntaxError, ValueError:
            return True  # a module that cannot be read may have commands, and the import reports any error
        if any(f"{each}.".startswith(f"{package}.") for each in imported):
            return True
        pending += imported
    return False


def _with_submodules(name: str) -> Iterator[str]:
    """Yield the name if the module exists, and those of its submodules."""
    if (spec := find_spec(name)) is None:
        return
    yield name
    locations = spec.submodule_search_locations or []
    children = {module.name for module in pkgutil.iter_modules(locations)}
    # pkgutil omits a directory without __init__.py, which can be imported nevertheless.
    children |= {path.name for location in locations for path in Path(location).glob("*/") if path.name.isidentifier()}
    for child in sorted(children - {"__main__", "__pycache__"}):
        yield from _with_submodules(f"{name}.{child}")
