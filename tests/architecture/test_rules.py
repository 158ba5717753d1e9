"""Rules that comments cite are on the page of rules: docs/internals/rules.md."""

import re
from functools import cache

from tests.architecture.source import ROOT

PAGE = ROOT / "docs" / "internals" / "rules.md"
CITED = re.compile(r"\b[Rr]ules?: ([a-z' -]+(?:, [a-z' -]+)*)(?=[).;])")


def rules():
    return {name.lower() for name in re.findall(r"^### (.+)$", PAGE.read_text(), re.MULTILINE)}


@cache
def cited():
    """Name -> a file that cites it. A comment may continue in the next line."""
    found = {}
    for directory in ("raftlog", "tests"):
        for path in (ROOT / directory).rglob("*.py"):
            text = re.sub(r"\n\s*(?:# )?", " ", path.read_text())
            for names in CITED.findall(text):
                found |= dict.fromkeys(names.split(", "), path.relative_to(ROOT))
    return found


def test_each_rule_that_is_cited_is_on_the_page():
    assert {name: path for name, path in cited().items() if name not in rules()} == {}


def test_each_rule_is_cited_where_it_is_kept():
    assert rules() - set(cited()) == set()


def test_no_rule_is_cited_by_a_number():
    numbered = re.compile(r"\b[Rr]ules? \d")
    files = [path for directory in ("raftlog", "tests", "docs") for path in (ROOT / directory).rglob("*.[pm][yd]")]
    assert [str(path) for path in files if numbered.search(path.read_text())] == []


def test_each_module_that_reads_locally_is_a_listed_exemption():
    table = PAGE.read_text().partition("<!-- exemptions -->")[2].partition("\n\n")[0]
    uses = re.compile(r"(?<!such as )local_reads\(\)|staleness\.enter\b")
    package = ROOT / "raftlog"
    found = {str(path.relative_to(package)) for path in package.rglob("*.py") if uses.search(path.read_text())}
    assert found - set(re.findall(r"`(\S+\.py)`", table)) == {"utils/staleness.py"}
