"""raftlog fails, and gives the name, if a library lacks something undocumented that raftlog relies on."""

import ast
import functools
import importlib
import json
import os
import subprocess
import sys

import pytest
from asgiref.sync import SyncToAsync

from raftlog.utils.upstream import require
from tests.architecture.source import PACKAGE, ROOT
from tests.django_internals.removal import required_names

REQUIRED = required_names()
SELF = ("self", "super()")


@pytest.fixture(scope="module")
def errors():
    command = [sys.executable, "-m", "tests.django_internals.removal"]
    environment = os.environ | {"DJANGO_SETTINGS_MODULE": "tests.settings"}
    return json.loads(subprocess.run(command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, check=True).stdout)


@pytest.mark.slow
@pytest.mark.parametrize("required", REQUIRED, ids=str)
def test_raftlog_fails_without_a_name(errors, required):
    assert errors[str(required)].startswith(f"raftlog relies on {required.name!r}, which ")


def test_a_name_still_counts_after_another_package_has_replaced_the_only_method_that_uses_it(monkeypatch):
    """New Relic 14.1 wraps this method."""
    monkeypatch.setattr(SyncToAsync, "thread_handler", functools.partialmethod(SyncToAsync.thread_handler))
    require(SyncToAsync, "main_event_loop")
    with pytest.raises(RuntimeError, match=r"'main_loop', which asgiref.sync lacks in asgiref \d"):
        require(SyncToAsync, "main_loop")


def test_a_name_still_counts_after_another_package_has_replaced_the_class_with_a_subclass():
    class Replacement(SyncToAsync):
        pass

    require(Replacement, "main_event_loop")
    with pytest.raises(RuntimeError, match=r"'main_loop', which asgiref.sync lacks in asgiref \d"):
        require(Replacement, "main_loop")


@pytest.mark.slow
def test_only_the_modules_that_require_a_private_name_use_it_on_other_objects():
    private = {each.name for each in REQUIRED if each.name.startswith("_")}
    private |= {"atomic_blocks", "closed_in_transaction", "needs_rollback", "run_on_commit"}
    private -= {"_close", "_connections", "_cursor", "_pid", "_settings"}  # raftlog's own objects have these too
    found = [
        f"{path.relative_to(PACKAGE)}: {ast.unparse(node)}"
        for path in PACKAGE.rglob("*.py")
        if "_internals" not in str(path.relative_to(PACKAGE))
        for node in ast.walk(ast.parse(path.read_text()))
        if (isinstance(node, ast.Constant) and node.value in private and not is_required_in(path, node.value))
        or (isinstance(node, ast.Attribute) and node.attr in private and ast.unparse(node.value) not in SELF)
    ]
    assert found == []


def is_required_in(path, name):
    return any(each.name == name and path == ROOT / f"{each.module.replace('.', '/')}.py" for each in REQUIRED)


@pytest.mark.parametrize("engine", ["sqlite3", pytest.param("postgresql", marks=pytest.mark.parts)])
def test_each_private_method_of_django_that_a_backend_overrides_is_required(engine):
    wrapper = importlib.import_module(f"raftlog.backends.{engine}.base").DatabaseWrapper
    parts = [wrapper, wrapper.SchemaEditorClass, wrapper.creation_class, wrapper.introspection_class, wrapper.ops_class]
    overrides = {
        (own.__module__, name)
        for part in parts
        for own in part.__mro__
        if own.__module__.startswith("raftlog.")
        for name in vars(own)
        if name.startswith("_") and not name.startswith("__")
        if any(name in vars(base) for base in part.__mro__ if base.__module__.startswith("django."))
    }
    assert overrides
    assert overrides <= {(each.module, each.name) for each in REQUIRED}


def test_the_reference_lists_each_module_that_requires_a_name():
    page = (ROOT / "docs/reference/patches.md").read_text()
    paths = {f"{each.module.removeprefix('raftlog.').replace('.', '/')}.py" for each in REQUIRED}
    assert sorted(path for path in paths if f"`{path}`" not in page) == []
