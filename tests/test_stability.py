"""The public API is what the reference shows, and does not change unnoticed (docs/reference/stability.md)."""

import importlib
import re
from collections import defaultdict

import pytest

from tests import api_reference, api_snapshot
from tests.api_reference import PAGES, ROOT

pytestmark = pytest.mark.parts

API_PAGE = ROOT / "docs/reference/api.md"
IMPORT = re.compile(r"\bfrom (raftlog[\w.]*) import (\([^)]*\)|\w+(?: as \w+)?(?:, \w+(?: as \w+)?)*)")
# `import raftlog.x`, and paths such as `raftlog.x.Class` and `raftlog.function()`. Loggers, permissions and the IDs
# of checks have neither form.
DOTTED_PATH = re.compile(r"(?<=import )raftlog(?:\.\w+)+|\braftlog(?:\.[a-z]\w*)*\.(?:[A-Z][a-z]\w*|\w+(?=\())")


def names_by_module():
    """Return what a reader of the pages is told to import from each module."""
    found = defaultdict(set)
    for page in PAGES:
        for name, line in re.findall(r"^### `(\w+)`\n\n(.*)", page.read_text(), re.M):
            assert line.startswith("Import from `"), name
            for module in re.findall(r"`([\w.]+)`", line):
                found[module].add(name)
    return found


def first_column(title):
    """Return the names in the first column of the table in this section of the API's page."""
    section = API_PAGE.read_text().split(f"\n## {title}\n")[1].split("\n## ")[0]
    cells = re.findall(r"^\|([^|]*)", section, re.M)
    return set(re.findall(r"`([\w.]+)`", " ".join(cells)))


def used_paths(text):
    paths = set(DOTTED_PATH.findall(text))
    for module, names in IMPORT.findall(text):
        paths.update(f"{module}.{name}" for name in re.findall(r"(\w+)(?: as \w+)?", names))
    return paths


def test_the_public_interface_matches_the_snapshot():
    advice = "If docs/reference/stability.md allows this change, run `python -m tests.api_snapshot`."
    assert api_snapshot.render() == api_snapshot.SNAPSHOT.read_text(), advice


def test_each_name_imports_from_where_the_reference_says():
    documented = names_by_module()
    assert "Command" in documented["raftlog"]
    for module, names in documented.items():
        assert [name for name in names if not hasattr(importlib.import_module(module), name)] == [], module


def test_each_public_module_exports_exactly_the_documented_names():
    documented = names_by_module()
    assert {module: set(importlib.import_module(module).__all__) for module in documented} == documented


def test_each_internal_type_in_a_signature_is_explained():
    sources = "".join(path.read_text() for path in (ROOT / "raftlog").rglob("*.py"))
    defined = set(re.findall(r"^(?:class |type )?(_?[A-Z]\w+)(?:[(:\[]| = )", sources, re.M))
    signatures = api_snapshot.render().split("# Signatures")[1].split("# Settings")[0]
    shown = set(re.findall(r"\w+", re.sub(r"caught as .*", "", signatures))) & defined
    type_variables = {"Function", "Parameters", "Result"}
    assert shown - api_reference.public_names() - type_variables == first_column("Other types in signatures")


def test_pages_for_users_use_only_public_names():
    public = first_column("Paths for settings")
    for module, names in names_by_module().items():
        public |= {module, *(f"{module}.{name}" for name in names)}
    pages = [ROOT / "README.md", *(page for page in (ROOT / "docs").rglob("*.md") if page.parent.name != "internals")]
    assert [(page.name, path) for page in pages for path in used_paths(page.read_text()) - public] == []


def test_each_way_to_use_a_name_is_found():
    text = """
        from raftlog.a import b as c, d
        from raftlog import (
            e,
        )
        import raftlog.f
        MIDDLEWARE = ["raftlog.g.Class"]
        raftlog.h(), but not raftlog.W002 or raftlog.view_log
    """
    assert used_paths(text) == {f"raftlog.{path}" for path in ("a.b", "a.d", "e", "f", "g.Class", "h")}
