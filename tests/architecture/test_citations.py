"""The files and functions that the documentation, docstrings and comments cite exist."""

import re
from functools import cache

import pytest

from tests.architecture.source import ROOT

PATH = re.compile(r"(?<![\w/.*{}<>$-])[\w-]+(?:/[\w-]+)*\.(?:py|sql)\b(?![.(]\w)")
CALL = re.compile(r"`(?:[\w.]*?(\w+)\.)?(\w+)\(\)`")
# Other strings in triple quotes are matched too, so that their closing quotes are not taken for a docstring's start.
STRING_OR_COMMENT = re.compile(r'""".*?"""|#[ ][^\n]*', re.DOTALL)
DEFINITION = re.compile(r"^[ ]*(?:def|async def|class) (\w+)", re.MULTILINE)

DIRECTORIES = ("benchmarks", "demo_site", "docs", "raftlog", "tests")
# The projects and apps of the tutorials.
USERS_DIRECTORIES = ("booking/", "catalog/", "flags/", "mysite/", "project/", "shop/")
# Other files that the reader writes, and those of Django and PostgreSQL.
OTHER_FILES = {"test_NAME.py", "test_deterministic.py", "test_shop.py", "runtests.py", "test_setup.sql"}
# Functions of Django, of SQL and of the pages' examples.
OTHER_FUNCTIONS = {"atomic", "get_or_create", "on_commit", "pg_notify", "random", "select_for_update", "sell", "setval"}


@cache
def source_files() -> list[str]:
    """Return the paths of the project's files. README's test command must also work without Git."""
    paths = [*ROOT.iterdir(), *(path for directory in DIRECTORIES for path in (ROOT / directory).rglob("*"))]
    return [path.relative_to(ROOT).as_posix() for path in paths if path.is_file()]


def prose(name: str) -> str:
    """Return a whole page, or the docstrings and comments of a module."""
    text = (ROOT / name).read_text()
    if name.endswith(".md"):
        return text
    return "\n".join(found[0] for found in STRING_OR_COMMENT.finditer(text) if is_prose(found))


def is_prose(found: re.Match[str]) -> bool:
    """A string is a docstring if it begins its line."""
    line_start = found.string.rfind("\n", 0, found.start()) + 1
    return found[0].startswith("#") or found.string[line_start : found.start()].strip() in ("", "r")


def suffixes(name: str) -> list[str]:
    parts = name.split("/")
    return ["/".join(parts[start:]) for start in range(len(parts))]


@pytest.mark.slow
def test_each_cited_file_exists():
    known = OTHER_FILES | {suffix for name in source_files() for suffix in suffixes(name)}
    missing = {
        f"{name}: {path}"
        for name in source_files()
        if name.endswith((".md", ".py"))
        for path in PATH.findall(prose(name))
        if path not in known and not path.startswith(USERS_DIRECTORIES)
    }
    assert sorted(missing) == []


@pytest.mark.parts
def test_each_function_that_the_internals_cite_exists():
    """`Class.method()` requires a module that defines both."""
    modules = [name for name in source_files() if name.startswith("raftlog/") and name.endswith(".py")]
    definitions = [set(DEFINITION.findall((ROOT / name).read_text())) for name in modules]
    missing = set()
    for page in (ROOT / "docs/internals").glob("*.md"):
        for owner, function in CALL.findall(page.read_text()):
            required = {owner, function} if owner[:1].isupper() else {function}
            if function not in OTHER_FUNCTIONS and not any(required <= names for names in definitions):
                missing.add(f"{page.name}: {owner}.{function}()" if owner else f"{page.name}: {function}()")
    assert sorted(missing) == []
