"""The sources of the package, parsed once for all tests of a process."""

import ast
from collections.abc import Iterator
from functools import cache
from pathlib import Path

ROOT = Path(__file__).parents[2]
PACKAGE = ROOT / "raftlog"


def statements(tree: ast.Module) -> Iterator[ast.AST]:
    """The module and its statements at any depth, including those that only type checkers see."""
    waiting: list[ast.AST] = [tree]
    while waiting:
        node = waiting.pop()
        yield node
        for part in ("body", "handlers", "cases", "orelse", "finalbody"):
            waiting += getattr(node, part, ())


@cache
def imports(path: Path) -> list[ast.Import | ast.ImportFrom]:
    found = statements(ast.parse(path.read_text()))
    return [node for node in found if isinstance(node, ast.Import | ast.ImportFrom)]


def imported_names(path: Path) -> set[str]:
    """Return the absolute names of the modules that a file imports, and of what it imports from them."""
    names: set[str] = set()
    for node in imports(path):
        if isinstance(node, ast.Import):
            names.update(alias.name for alias in node.names)
            continue
        package = path.parents[node.level - 1].relative_to(ROOT).parts if node.level else ()
        module = ".".join([*package, node.module] if node.module else package)
        names.add(module)
        names.update(f"{module}.{alias.name}" for alias in node.names)
    return names


@cache
def calls(path: Path) -> list[ast.Call]:
    return [node for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, ast.Call)]
