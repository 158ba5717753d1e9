"""Finds the atomic() blocks and decorators on `default` in the installed packages whose models are to be replicated.

A replicated write inside one is refused (transactions/writes.py), and the project cannot edit the package. The source
does not show what a block writes, so each one counts. It is parsed, because importing a module could have effects.
"""

import ast
import warnings
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import Final

from django.apps import AppConfig, apps
from django.db import DEFAULT_DB_ALIAS
from django.db.models import Model

from raftlog.conf.locations import is_installed
from raftlog.contrib.beside_default.whole_database import WHOLE_DATABASE

_TRANSACTION: Final = "django.db.transaction"
_ATOMIC: Final = f"{_TRANSACTION}.atomic"
_DEFAULT_ALIASES: Final = (
    "django.db.DEFAULT_DB_ALIAS",
    "django.db.utils.DEFAULT_DB_ALIAS",
    "django.db.connection.alias",
)
_NOT_SERVED: Final = ("migrations", "test", "tests", "conftest.py", "tests.py")


def find_plain_blocks(models: Iterable[type[Model]]) -> list[str]:
    """Return the "file:line" of each such block in the packages of these models."""
    labels = {model._meta.app_label for model in models}
    moved = [app for app in apps.get_app_configs() if app.label in labels]
    roots = {_root_of(app) for app in moved if is_installed(app.path) and not _is_adapted(app)}
    return [place for root in sorted(roots) for place in scan_package(root)]


def describe_plain_blocks(places: list[str], alias: str) -> str:
    return "\n".join(
        [
            "These packages open transactions on 'default', with an atomic() that names no other database:",
            *(f"  {place}" for place in places),
            f"After the move, a write to {alias!r} inside one raises InsideTransaction. ATOMIC_REQUESTS on {alias!r} "
            f"cures that in views, but not in tasks or management commands. To be safe, {WHOLE_DATABASE}.",
        ]
    )


def scan_package(root: Path) -> list[str]:
    """Return the "file:line" of each block on `default` in a top-level package or module."""
    modules = [_Module(file, root.parent, tree) for file in _source_files(root) if (tree := _parse(file))]
    names = _Names(modules)
    return [f"{module.file}:{line}" for module in modules for line in sorted(set(_plain_lines(module, names)))]


def _is_adapted(app: AppConfig) -> bool:
    """Return whether the app is Django's or raftlog's, whose transactions are known to work beside `default`."""
    return app.name.partition(".")[0] in ("django", "raftlog")


def _root_of(app: AppConfig) -> Path:
    """Return the app's top-level package, whose other modules may write the app's models too."""
    if app.module is not None and not hasattr(app.module, "__path__"):
        return Path(str(app.module.__file__))
    root = Path(app.path)
    while (root.parent / "__init__.py").exists() and is_installed(root.parent.parent):
        root = root.parent
    return root


def _source_files(path: Path) -> Iterator[Path]:
    if path.suffix == ".py":
        yield path
    elif path.is_dir():
        for child in sorted(path.iterdir()):
            if child.name not in _NOT_SERVED and not _is_unused_app(child):
                yield from _source_files(child)


def _is_unused_app(path: Path) -> bool:
    return (path / "apps.py").exists() and not any(
        Path(app.path).is_relative_to(path) for app in apps.get_app_configs()
    )


def _parse(file: Path) -> ast.Module | None:
    """Return the file's syntax tree, or None if Python could not import the file either."""
    try:
        with warnings.catch_warnings(action="ignore"):
            return ast.parse(file.read_bytes())
    except OSError, SyntaxError, ValueError:
        return None


class _Module:
    def __init__(self, file: Path, base: Path, tree: ast.Module) -> None:
        self.file, self.nodes = file, list(ast.walk(tree))
        parts = file.relative_to(base).with_suffix("").parts
        self._package = parts[:-1]
        self.name = ".".join(self._package if parts[-1] == "__init__" else parts)

    def bindings(self) -> Iterator[tuple[str, str]]:
        """Yield each name that an import or an assignment binds, in any scope, and the dotted name of its value."""
        for node in self.nodes:
            if isinstance(node, ast.Import):
                for each in node.names:
                    top = each.name.partition(".")[0]
                    yield (each.asname, each.name) if each.asname else (top, top)
            elif isinstance(node, ast.ImportFrom):
                source = self._source_of(node)
                for each in node.names:
                    for name in ("atomic", "transaction") if each.name == "*" else (each.name,):
                        yield each.asname or name, f"{source}.{name}"
            elif (assignment := _simple_assignment(node)) and (value := self.dotted_name(assignment[1])):
                yield assignment[0], value

    def dotted_name(self, node: ast.AST) -> str:
        """Return a name such as "shop.views.transaction.atomic", or "" for another kind of expression."""
        if isinstance(node, ast.Name):
            return f"{self.name}.{node.id}"
        if isinstance(node, ast.Attribute) and (owner := self.dotted_name(node.value)):
            return f"{owner}.{node.attr}"
        return ""

    def _source_of(self, node: ast.ImportFrom) -> str:
        parents = self._package[: len(self._package) - node.level + 1] if node.level else ()
        return ".".join(filter(None, [*parents, node.module]))


class _Names:
    """Follows a name through the imports and assignments of a package, which may have a module for compatibility."""

    def __init__(self, modules: list[_Module]) -> None:
        self._values: dict[str, set[str]] = {}
        for module in modules:
            for name, value in module.bindings():
                self._values.setdefault(f"{module.name}.{name}", set()).add(value)

    def may_mean(self, name: str, wanted: Collection[str], followed: frozenset[str] = frozenset()) -> bool:
        if name in wanted:
            return True
        parts = name.split(".")
        for length in range(len(parts), 1, -1):
            start, rest = ".".join(parts[:length]), parts[length:]
            if start in self._values and start not in followed:
                values = (".".join([value, *rest]) for value in self._values[start])
                return any(self.may_mean(value, wanted, followed | {start}) for value in values)
        return False


def _simple_assignment(node: ast.AST) -> tuple[str, ast.expr] | None:
    match node:
        case ast.Assign(targets=[ast.Name(id=name)], value=value):
            return name, value
        case ast.AnnAssign(target=ast.Name(id=name), value=ast.expr() as value):
            return name, value
    return None


def _plain_lines(module: _Module, names: _Names) -> Iterator[int]:
    """Yield the line of each use of atomic(), also as a decorator's argument, unless it passes another alias."""
    calls = {node.func: node for node in module.nodes if isinstance(node, ast.Call)}
    renamed = {assignment[1] for node in module.nodes if (assignment := _simple_assignment(node))}
    functions = {node.name for node in module.nodes if isinstance(node, ast.FunctionDef)}

    def is_on_default(call: ast.Call) -> bool:
        named = [each.value for each in call.keywords if each.arg == "using"]
        match [*named, *call.args][:1]:
            case [] | [ast.Starred() | ast.Lambda()]:
                return True
            case [ast.Constant(value=alias)]:
                return alias in (None, DEFAULT_DB_ALIAS)
            case [ast.Name(id=name) | ast.Attribute(attr=name)] if not named and (name in functions or call in calls):
                return True  # atomic(function)
            case [argument]:
                return names.may_mean(module.dotted_name(argument), _DEFAULT_ALIASES)
        return False

    for node in module.nodes:
        if not isinstance(node, ast.Name | ast.Attribute) or not isinstance(node.ctx, ast.Load) or node in renamed:
            continue
        if names.may_mean(module.dotted_name(node), [_ATOMIC]) and (node not in calls or is_on_default(calls[node])):
            yield node.lineno
