"""Finds a class by the path that a stored exception names, also if the project imports its module lazily.

A view with `lazy from shop.errors import OutOfStock` loads that module only when its `except` clause is tested, which
is after the exception has been rebuilt. So the module has to be imported here. But stored data must not choose which
code runs. A module is therefore imported only if it would be loaded already, had this process's lazy imports been
ordinary ones. That includes the modules that those import in turn, because a package may re-export the class.
"""

import ast
import importlib
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import cache, reduce
from typing import Any

from raftlog.commands.import_graph import belongs_to_project, find_spec, imported_names, parse, top_level


def path_of(kind: type) -> str:
    return f"{kind.__module__}:{kind.__qualname__}"


def find_class(path: str, base: type) -> Any:
    """Return the class at `path`. Raises LookupError unless it is available, and is a subclass of `base`."""
    module, _, name = path.partition(":")
    attributes = name.split(".")
    try:
        if module not in sys.modules and not _is_imported_lazily(module):
            _ask_packages(module, attributes[0])
            if module not in sys.modules:
                raise LookupError(module)
        # Unlike sys.modules, this waits if another thread is still running the module's code.
        found = reduce(getattr, attributes, importlib.import_module(module))
    except Exception as error:  # a module may raise anything, which must not replace the command's own exception
        raise LookupError(path) from error
    if not (isinstance(found, type) and issubclass(found, base)):
        raise LookupError(path)
    return found


def _is_imported_lazily(module: str) -> bool:
    """Return whether resolving all of this process's lazy imports would load `module`."""
    pending, seen = list(sys.lazy_modules), set()
    while pending:
        name = pending.pop()
        if name == module:
            return True
        if name and name not in seen:
            seen.add(name)
            pending.append(name.rpartition(".")[0])  # its package, or the module that has this attribute
            if _may_lead_to(name, module):
                pending += _unconditional_imports(name)
    return module in sys.modules  # another thread may have resolved the import meanwhile


def _may_lead_to(name: str, module: str) -> bool:
    """Return whether the source of `name` is worth reading. That of raftlog and of other libraries would take long."""
    return top_level(name) == top_level(module) or (top_level(name) != "raftlog" and belongs_to_project(name))


@cache
def _unconditional_imports(name: str) -> tuple[str, ...]:
    """Return the names that a module imports whenever it is loaded, or nothing if its source cannot be read."""
    with suppress(ImportError, SyntaxError, ValueError):
        if (spec := find_spec(name)) is not None:
            return tuple(imported_names(spec, _unconditional_statements(parse(spec).body)))
    return ()


def _unconditional_statements(body: list[ast.stmt]) -> Iterator[ast.stmt]:
    for statement in body:
        yield statement
        if isinstance(statement, ast.Try | ast.With):
            yield from _unconditional_statements(statement.body)


def _ask_packages(module: str, attribute: str) -> None:
    """Look the class up in the packages around `module`, which may load it in a `__getattr__()` of their own."""
    package = module
    while (package := package.rpartition(".")[0]) and module not in sys.modules:
        if package in sys.modules or _is_imported_lazily(package):
            owner = importlib.import_module(package)
            if "__getattr__" in vars(owner):
                getattr(owner, attribute, None)
