"""Each row of the threat model in SECURITY.md names tests, and those exist."""

import ast
import re

import pytest

from tests.architecture.source import ROOT

pytestmark = pytest.mark.parts

SECTION = (ROOT / "SECURITY.md").read_text().split("\n## Threat model\n")[1].split("\n## ")[0]
ROWS = [line.strip("| ").split(" | ") for line in SECTION.splitlines() if line.startswith("|")][2:]


def test_the_table_covers_everybody_who_is_not_trusted():
    who = " ".join(row[0] for row in ROWS)
    expected = ("anonymous client", "`view_` permission", "reader of the logs", "user of the host", "database role")
    assert [each for each in expected if each not in who] == []
    assert "ChangesConsumer" in who


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row[0])
def test_each_test_that_a_row_names_exists(row):
    for named in row[-1].split("<br>"):
        found = re.fullmatch(r"`(tests/[\w/]+\.py)::(test_\w+)`", named)
        assert found, named
        module = ast.parse((ROOT / found[1]).read_text())
        defined = [node.name for node in module.body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
        assert found[2] in defined, named
