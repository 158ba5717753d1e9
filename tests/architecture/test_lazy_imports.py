"""Some programs read every name of a module, which resolves its lazy imports (docs/internals/architecture.md)."""

import ast
import importlib
import subprocess
import sys

import pytest

from tests.architecture.source import PACKAGE, ROOT

# freezegun reads every name of every module. Each pass reaches the modules that the one before has imported.
FREEZE_TIME = """
import sys, django, freezegun
from django.conf import settings
from django.core.management import load_command_class

database = {"ENGINE": "raftlog.backends.sqlite3", "NAME": ":memory:"}
settings.configure(INSTALLED_APPS=["raftlog"], DATABASES={"default": database}, SECRET_KEY="k" * 50)
django.setup()
load_command_class("raftlog", "raft").create_parser("manage.py", "raft")
import raftlog.admin.mixins, raftlog.middleware

count = 0
while count < len(sys.modules):
    count = len(sys.modules)
    with freezegun.freeze_time("2030-01-01"):
        pass
print("raftlog.node.node" in sys.modules, "twisted.internet.reactor" in sys.modules)
"""


@pytest.mark.parametrize(
    "path", [*sorted(PACKAGE.rglob("apps.py")), PACKAGE / "testing/pytest_plugin.py"], ids=lambda path: path.parent.name
)
def test_a_module_whose_names_django_or_pytest_reads_at_startup_has_no_lazy_import(path):
    """Its imports would be resolved before the apps are loaded, or in a project without Django."""
    assert [ast.unparse(node) for node in ast.parse(path.read_text()).body if getattr(node, "is_lazy", False)] == []


def run(program):
    ended = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout.strip()


@pytest.mark.slow
def test_pytest_can_read_every_name_of_the_plugin_without_django():
    program = """
import sys, pytest
sys.modules["django"] = None
from raftlog.testing import pytest_plugin
print(pytest.PytestPluginManager().register(pytest_plugin))
"""
    assert run(program) == "raftlog.testing.pytest_plugin"


@pytest.mark.slow
def test_every_lazy_import_can_be_resolved_in_a_project_without_other_apps():
    """No model of a missing app is imported, and neither is Daphne, which would install Twisted's reactor."""
    assert run(FREEZE_TIME) == "True False"


def test_a_replaced_function_does_not_outlive_its_test_in_a_lazy_import(monkeypatch):
    monkeypatch.setattr("raftlog.client.reads.catch_up_if_possible", None)
    assert callable(importlib.import_module("raftlog.admin.site").catch_up_if_possible)
