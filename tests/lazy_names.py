"""A pytest plugin that makes a `lazy from` import behave like an ordinary one under monkeypatch.

Such an import binds its name on first use. If a test has replaced the name by then, the importing module keeps the
replacement for all later tests of the process. So the importers bind the original first.
"""

import importlib
import re
from collections import defaultdict
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
LAZY_IMPORT = re.compile(r"^lazy from (\S+) import (\([^)]*\)|.*)", re.MULTILINE)


@cache
def lazy_importers():
    """Return the modules that import a name lazily, by its full name."""
    found = defaultdict(list)
    for path in (ROOT / "raftlog").rglob("*.py"):
        importer = ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
        for module, names in LAZY_IMPORT.findall(path.read_text()):
            for name in re.findall(r"\w+", names.partition("#")[0]):
                found[f"{module}.{name}"].append(importer)
    return found


class BindingMonkeyPatch(pytest.MonkeyPatch):
    def setattr(self, target, *arguments, **options):
        full_name = target if isinstance(target, str) else f"{getattr(target, '__name__', '')}.{arguments[0]}"
        if full_name.startswith("raftlog"):
            for importer in lazy_importers().get(full_name, ()):
                getattr(importlib.import_module(importer), full_name.rpartition(".")[2], None)
        super().setattr(target, *arguments, **options)


@pytest.fixture
def monkeypatch():
    with BindingMonkeyPatch.context() as patch:
        yield patch
