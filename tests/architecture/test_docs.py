"""The reference lists every public exception, as the code words it, and every `raft` subcommand.

The generated pages are current, the sidebar lists every page, and each printed subcommand has its options.
"""

import re
from pathlib import Path

import pytest

from raftlog import exceptions
from raftlog.management.commands.raft import Command
from tests import api_reference

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
SUBCOMMAND = re.compile(r"(?:manage\.py |django-admin |`)raft (?P<name>[a-z][a-z-]*)(?P<arguments>[^`\n|#&;]*)")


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


def test_the_home_page_has_few_links_and_leads_to_each_main_use():
    linked = re.findall(r"\]\(([\w/-]+\.md)", (DOCS / "index.md").read_text())
    assert {"tutorial-state.md", "howto/admin.md", "operations/members.md", "limits.md"} <= set(linked)
    assert len(linked) <= 10


def test_the_sidebar_lists_every_page():
    navigation = (ROOT / "mkdocs.yml").read_text().partition("\nnav:\n")[2]
    assert all_pages() - set(re.findall(r"[\w/-]+\.md", navigation)) == {"pypi.md"}


def test_each_subcommand_is_in_the_reference():
    paths = (ROOT / "raftlog/management/raft").glob("[a-z]*.py")
    names = {path.stem.replace("_", "-") for path in paths}
    text = (ROOT / "docs/reference/management.md").read_text()
    assert [name for name in sorted(names) if f"`raft {name}" not in text] == []


@pytest.mark.slow
@pytest.mark.parts
def test_each_printed_subcommand_exists_and_has_the_printed_options():
    parser = Command().create_parser("manage.py", "raft")
    [subparsers] = [action.choices for action in parser._actions if action.dest == "subcommand"]
    printed = [
        (page.name, match["name"], option)
        for page in [*DOCS.rglob("*.md"), *ROOT.glob("*.md")]
        for match in SUBCOMMAND.finditer(page.read_text())
        for option in ["--help", *re.findall(r"(?<= )--[a-z][\w-]*", match["arguments"].partition(" -- ")[0])]
    ]
    assert len(printed) > 300
    assert [
        (page, name, option)
        for page, name, option in printed
        if name not in subparsers or option not in subparsers[name]._option_string_actions
    ] == []
