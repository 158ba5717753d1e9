"""The modules that setup.py compiles mean the same in C as in Python."""

import ast
import runpy

import pytest

from tests.house.source import ROOT

PATHS = runpy.run_path(str(ROOT / "setup.py"))["PATHS"]


def traps(source):
    """The lines that mypyc would change: classes with keywords, and generator expressions that are kept for later."""
    for node in ast.walk(ast.parse(source)):
        has_keywords = isinstance(node, ast.ClassDef) and node.keywords
        is_kept = isinstance(node, ast.Assign | ast.AnnAssign | ast.Return) and isinstance(node.value, ast.GeneratorExp)
        if has_keywords or is_kept:
            yield node.lineno


@pytest.mark.parametrize("source", ["class A(Struct, frozen=True): ...", "later = (n for n in numbers)"])
def test_a_trap_is_found(source):
    assert list(traps(source)) == [1]


def test_no_compiled_module_has_a_trap():
    assert [(path, line) for path in PATHS for line in traps((ROOT / path).read_text())] == []
