"""The reference lists every public exception, as the code words it, and every `raft` subcommand.

The generated pages are current, the sidebar lists every page, and each printed subcommand has its options.
"""

import re
from itertools import pairwise
from pathlib import Path

import pytest

from raftlog import exceptions
from raftlog.management.commands.raft import Command
from tests import api_reference

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
SUBCOMMAND = re.compile(r"(?:manage\.py |django-admin |`)raft (?P<name>[a-z][a-z-]*)(?P<arguments>[^`\n|#&;]*)")
PATH_TO_PRODUCTION = [
    "howto/choosing.md",
    "howto/testing.md",
    "howto/deploy.md",
    "operations/upgrades.md",
    "operations/backups.md",
    "operations/checklist.md",
]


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


def linked_pages(page, section=""):
    """Return the pages that a page links to, in order. With `section`, only the links after that heading count."""
    text = (DOCS / page).read_text()
    if section:
        text = text.partition(f"\n## {section}\n")[2]
    targets = [((DOCS / page).parent / link).resolve() for link in re.findall(r"\]\(([\w./-]+\.md)", text)]
    return [target.relative_to(DOCS.resolve()).as_posix() for target in targets]


@pytest.mark.parametrize("start", [["tutorial-state.md", "howto/routing.md"], ["tutorial.md"]], ids=lambda s: s[0])
def test_the_home_page_shows_the_path_to_production_and_each_page_leads_to_the_next(start):
    path = start + PATH_TO_PRODUCTION
    assert [page for page in linked_pages("index.md") if page in path] == path
    for page, following in pairwise(path):
        assert following in linked_pages(page, "Next steps"), page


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
