"""Rules that comments cite are on the design pages in docs/internals, and the tests that those pages cite exist."""

import re
from collections import Counter
from functools import cache

import pytest

from tests.architecture.source import ROOT

INTERNALS = ROOT / "docs" / "internals"
NAMES = ("raft", "commands", "reads", "storage", "releases", "sqlite", "postgresql")
PAGES = [INTERNALS / f"{name}.md" for name in NAMES]
CITED_TEST = re.compile(r"([\w/]+\.py)::(\w+)")
CITED = re.compile(r"\b[Rr]ules?: ([a-z' -]+(?:, [a-z' -]+)*)(?=[).;])")


def rules():
    return [name.lower() for page in PAGES for name in re.findall(r"^### (.+)$", page.read_text(), re.MULTILINE)]


def defines(path, function):
    return path.is_file() and f"def {function}(" in path.read_text()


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


def test_each_rule_that_is_cited_is_on_a_page():
    known = rules()
    assert {name: path for name, path in cited().items() if name not in known} == {}


def test_no_rule_is_stated_twice():
    assert [name for name, count in Counter(rules()).items() if count > 1] == []


@pytest.mark.parts
def test_each_rule_is_cited_where_it_is_kept():
    assert set(rules()) - set(cited()) == set()


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
@pytest.mark.parts
def test_each_test_that_a_page_cites_exists(page):
    citations = CITED_TEST.findall(page.read_text())
    assert citations
    assert [f"{path}::{name}" for path, name in citations if not defines(ROOT / path, name)] == []


def test_no_rule_is_cited_by_a_number():
    numbered = re.compile(r"\b[Rr]ules? \d")
    files = [path for directory in ("raftlog", "tests", "docs") for path in (ROOT / directory).rglob("*.[pm][yd]")]
    assert [str(path) for path in files if numbered.search(path.read_text())] == []


def test_each_module_that_reads_locally_is_a_listed_exemption():
    table = (INTERNALS / "reads.md").read_text().partition("<!-- exemptions -->")[2].partition("\n\n")[0]
    uses = re.compile(r"(?<!such as )local_reads\(\)|staleness\.enter\b")
    package = ROOT / "raftlog"
    found = {str(path.relative_to(package)) for path in package.rglob("*.py") if uses.search(path.read_text())}
    assert found - set(re.findall(r"`(\S+\.py)`", table)) == {"utils/staleness.py"}
