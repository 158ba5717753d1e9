"""The attributes of Django's modules and classes that raftlog replaces. These lists may only shrink.

Answer a new gap with a refusal instead. A project is used once with raftlog and once without it, because Django also
changes some attributes itself.
"""

import os
import re
import subprocess
import sys
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest

from raftlog.testing.processes import free_ports
from tests.architecture.source import ROOT
from tests.waiting import wait_until

pytestmark = pytest.mark.processes

# Those of the core, and those that contrib/beside_default adds.
CORE = {
    "django.core.management.base.BaseCommand.check",
    "django.core.management.base.BaseCommand.check_migrations",
    "django.db.migrations.loader.MigrationLoader.check_consistent_history",
    "django.test.testcases.TransactionTestCase._post_teardown",
}
BESIDE_DEFAULT = {
    "django.contrib.admin.filters.RelatedOnlyFieldListFilter.field_choices",
    "django.contrib.admin.options.ModelAdmin.changeform_view",
    "django.contrib.admin.options.ModelAdmin.changelist_view",
    "django.contrib.admin.options.ModelAdmin.delete_view",
    "django.contrib.admin.options.ModelAdmin.response_action",
    "django.contrib.admin.views.main.ChangeList.apply_select_related",
    "django.contrib.admin.views.main.ChangeList.get_ordering_field",
    "django.core.management.base.BaseCommand.create_parser",
    "django.core.management.base.BaseCommand.execute",
    "django.core.serializers.base.deserialize_fk_value",
    "django.core.serializers.xml_serializer.Deserializer._handle_fk_field_node",
    "django.db.backends.base.schema.BaseDatabaseSchemaEditor._alter_field",
    "django.db.backends.base.schema.BaseDatabaseSchemaEditor.add_field",
    "django.db.backends.base.schema.BaseDatabaseSchemaEditor.table_sql",
    "django.db.backends.base.schema._related_non_m2m_objects",
    "django.db.migrations.operations.fields.AlterField.database_forwards",
    "django.db.migrations.operations.models.RenameModel.database_forwards",
    "django.db.models.sql.compiler.SQLCompiler.get_combinator_sql",
    "django.db.models.sql.compiler.select_related_descend",
    "django.db.models.sql.datastructures.Join.as_sql",
    "django.db.models.sql.query.Query.add_ordering",
    "django.db.models.sql.query.Query.as_sql",
    "django.db.transaction.Atomic.__exit__",
    "django.db.transaction.Atomic.__init__",
    "django.db.transaction.Atomic.using",
    "django.db.transaction.DEFAULT_DB_ALIAS",
    "django.db.transaction.connections",
    "django.forms.models.BaseModelFormSet.add_fields",
}

MODELS = """
from django.db import models
from raftlog.models import ReplicatedModel

class Flag(ReplicatedModel):
    name = models.TextField()
"""
COMMANDS = """
from raftlog import command
from flags.models import Flag

@command
def add(name: str) -> None:
    Flag.objects.create(name=name)
"""
TESTS = """
from django.test import TestCase
from flags.commands import add

class AddTests(TestCase):
    databases = "__all__"

    def test_add(self):
        add.propose(name="tested")
"""
# Stand-ins for the same project without raftlog.
STOCK = {
    "from raftlog.models import ReplicatedModel": "ReplicatedModel = models.Model",
    "from raftlog import command": "command = lambda function: function",
    ".propose(": "(",
}


def use_project(directory, settings):
    """Create a project with these settings, use it, and return the attributes that have changed in any process."""

    def adapt(code):
        if "raftlog" not in settings:
            for original, stand_in in STOCK.items():
                code = code.replace(original, stand_in)
        return code

    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": os.pathsep.join([str(ROOT), str(directory)])}
    subprocess.run([sys.executable, "-m", "django", "startproject", "mysite", directory], env=environment, check=True)
    environment["DJANGO_SETTINGS_MODULE"] = "mysite.settings"
    with (directory / "mysite/settings.py").open("a") as file:
        file.write(settings)
    (directory / "flags").mkdir()
    for name, code in {"__init__": "", "models": MODELS, "commands": COMMANDS, "tests": TESTS}.items():
        (directory / f"flags/{name}.py").write_text(adapt(code))

    def start(*arguments):
        # With -P, the modules beside the script cannot hide others.
        command = [sys.executable, "-P", Path(__file__).with_name("watched_manage.py"), f"{arguments[0]}.txt"]
        return subprocess.Popen([*command, *arguments], cwd=directory, env=environment)

    for arguments in (
        ["makemigrations", "flags"],
        ["migrate"],
        ["shell", "-c", adapt("from flags.commands import add; add.propose(name='beta')")],
        ["test"],
    ):
        assert start(*arguments).wait() == 0, arguments
    (port,) = free_ports(1)
    with start("runserver", "--noreload", f"127.0.0.1:{port}") as server:
        try:
            wait_until(lambda: server.poll() is not None or request_page(port), "runserver has served a page")
            assert server.wait(60) == 0
        finally:
            server.kill()
    return {name for path in directory.glob("*.txt") for name in path.read_text().split()}


def request_page(port):
    try:
        return build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{port}/admin/login/", timeout=60).close()
    except OSError:
        return None


def documented_settings(page):
    """Return the page's block that installs raftlog, for a single host."""
    blocks = re.findall(r"```python\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
    block = next(each for each in blocks if each.startswith('INSTALLED_APPS += ["raftlog"'))
    return f"""
{block}
INSTALLED_APPS = list(dict.fromkeys([*INSTALLED_APPS, "flags"]))
RAFTLOG.pop("MEMBERS", None)
"""


@pytest.fixture(scope="module")
def changed_by_django(tmp_path_factory):
    return use_project(tmp_path_factory.mktemp("stock"), 'INSTALLED_APPS += ["flags"]\n')


@pytest.mark.parametrize(
    ("page", "expected"),
    [("README.md", CORE), ("docs/tutorial-state.md", CORE | BESIDE_DEFAULT)],
    ids=["whole database", "beside default"],
)
def test_only_the_listed_attributes_are_replaced(page, expected, changed_by_django, tmp_path):
    replaced = use_project(tmp_path, documented_settings(page)) - changed_by_django
    assert sorted(replaced - expected) == [], "replace no more of Django: use a documented hook, or refuse"
    assert sorted(expected - replaced) == [], "remove these from this file, and from docs/reference/patches.md"


def test_django_itself_changes_none_of_the_listed_attributes(changed_by_django):
    assert changed_by_django.isdisjoint(CORE | BESIDE_DEFAULT)


def test_the_reference_names_each_listed_attribute():
    page = (ROOT / "docs/reference/patches.md").read_text()
    named = {word for code in re.findall(r"`(.*?)`", page) for word in re.findall(r"\w+", code)}
    assert sorted(name for name in CORE | BESIDE_DEFAULT if name.rpartition(".")[2] not in named) == []
