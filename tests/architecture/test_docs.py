"""The reference lists every public exception, as the code words it, and every `raft` subcommand.

The generated pages are current, and the index links every page.
"""

import re
from pathlib import Path

import pytest

from raftlog import exceptions
from tests import api_reference

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"


def test_each_error_is_in_the_reference():
    documented = api_reference.documented_paths(DOCS / "reference/exceptions.md")
    assert sorted(documented) == [f"raftlog.exceptions.{name}" for name in exceptions.__all__]


@pytest.mark.parametrize("page", api_reference.PAGES, ids=lambda page: page.name)
@pytest.mark.parts
def test_the_reference_shows_the_current_docstrings(page, caplog):
    assert page.read_text() == api_reference.render(page), "Run `python -m tests.api_reference`."
    assert caplog.messages == []  # griffe warns of a line that it cannot parse, and leaves that line out


def all_pages():
    return {page.relative_to(DOCS).as_posix() for page in DOCS.rglob("*.md")}


def test_the_index_links_every_page():
    linked = set(re.findall(r"\]\(([\w/-]+\.md)", (DOCS / "index.md").read_text()))
    assert all_pages() - linked == {"index.md", "pypi.md"}


def test_the_sidebar_lists_every_page():
    navigation = (ROOT / "mkdocs.yml").read_text().partition("\nnav:\n")[2]
    assert all_pages() - set(re.findall(r"[\w/-]+\.md", navigation)) == {"pypi.md"}


def test_each_subcommand_is_in_the_reference():
    paths = (ROOT / "raftlog/management/raft").glob("[a-z]*.py")
    names = {path.stem.replace("_", "-") for path in paths}
    text = (ROOT / "docs/reference/management.md").read_text()
    assert [name for name in sorted(names) if f"`raft {name}" not in text] == []
