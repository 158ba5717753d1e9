"""Checks name the migrations that break older code before they are applied, and no others."""

import sys
import textwrap
from contextlib import closing

import pytest
from django.apps import apps
from django.conf import settings
from django.db import connections
from django.test import override_settings

from raftlog.checks import check_migrations
from raftlog.conf import load_settings
from tests.backends.cluster import SQLiteBackendCluster

TWO_NODES = {"NODE_ID": "a", "MEMBERS": {"a": "ws://127.0.0.1:8001", "b": "ws://127.0.0.1:8002"}}
FIRST = """
    migrations.CreateModel("Buyer", [("id", models.BigAutoField(primary_key=True))]),
    migrations.CreateModel("Order", [
        ("id", models.BigAutoField(primary_key=True)),
        ("note", models.TextField(null=True)),
        ("kept", models.TextField(db_column="kept")),
        ("buyers", models.ManyToManyField("bazaar.Buyer")),
        ("fans", models.ManyToManyField("bazaar.Buyer", db_table="fans")),
        ("payers", models.ManyToManyField("bazaar.Buyer", through="bazaar.Payment")),
    ]),
    migrations.CreateModel("Payment", [("id", models.BigAutoField(primary_key=True))], {"db_table": "payments"}),
"""
ADDED = ["W010 bazaar.0002_next adds order.paid, which is NOT NULL"]


def gone(what):
    return [f"W011 bazaar.0002_next removes or renames {what}. Once"]


@pytest.fixture
def write(tmp_path, monkeypatch, django_db_blocker):
    """A function that writes migrations of an app. The replicated database has applied those in `applied`."""
    directory = tmp_path / "bazaar" / "migrations"
    directory.mkdir(parents=True)
    monkeypatch.syspath_prepend(tmp_path)

    def write_one(name, operations, after=""):
        dependencies = f"[('bazaar', '{after}')]" if after else "[]"
        (directory / f"{name}.py").write_text(
            "from django.db import migrations, models\n\n\nclass Migration(migrations.Migration):\n"
            f"    dependencies = {dependencies}\n    operations = [{textwrap.dedent(operations)}]\n"
        )

    def write(operations, applied=("0001_initial",)):
        write_one("0001_initial", FIRST)
        write_one("0002_next", operations, "0001_initial")
        for name in applied:
            host.run(f"INSERT INTO django_migrations (app, name) VALUES ('bazaar', '{name}')")

    (tmp_path / "bazaar/__init__.py").touch()
    (directory / "__init__.py").touch()
    with (
        django_db_blocker.unblock(),
        closing(SQLiteBackendCluster(tmp_path, 1)) as cluster,
        override_settings(
            INSTALLED_APPS=[*settings.INSTALLED_APPS, "bazaar"], RAFTLOG=TWO_NODES | {"DATABASE": cluster.hosts[0].name}
        ),
    ):
        host = cluster.hosts[0]
        host.run("CREATE TABLE django_migrations (id integer PRIMARY KEY, app text, name text)")
        yield write
    for name in [name for name in sys.modules if name.startswith("bazaar")]:
        del sys.modules[name]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("operations", "expected"),
    [
        ("migrations.AddField('order', 'paid', models.BooleanField(default=False))", ADDED),
        ("migrations.AddField('order', 'paid', models.BooleanField(db_default=False))", []),
        ("migrations.AddField('order', 'paid', models.BooleanField(null=True))", []),
        ("migrations.AddField('order', 'others', models.ManyToManyField('bazaar.Buyer', related_name='+'))", []),
        ("migrations.RemoveField('order', 'note')", gone("the column order.note")),
        ("migrations.RemoveField('order', 'buyers')", gone("the table of order.buyers")),
        ("migrations.RenameField('order', 'buyers', 'clients')", gone("the table of order.buyers")),
        ("migrations.RenameField('order', 'fans', 'friends')", []),  # its db_table stays
        ("migrations.RemoveField('order', 'payers')", []),  # the table of its `through` model stays
        ("migrations.AlterModelTable('order', 'orders')", gone("the table of order")),
        ("migrations.AlterModelTable('payment', None)", gone("the table of payment")),
        ("migrations.AlterModelTable('order', 'bazaar_order')", []),  # the table has this name already
        ("migrations.RenameField('order', 'note', 'remark')", gone("the column order.note")),
        ("migrations.RenameField('order', 'kept', 'held')", []),  # its db_column stays
        ("migrations.DeleteModel('Order')", gone("the table of Order")),
        ("migrations.RenameModel('Order', 'Purchase')", gone("the table of Order")),
        (
            "migrations.SeparateDatabaseAndState(state_operations=[migrations.RemoveField('order', 'note')])",
            [],
        ),
        (
            "migrations.CreateModel('New', [('id', models.BigAutoField(primary_key=True))]),"
            "migrations.AddField('new', 'paid', models.BooleanField(default=False))",
            [],
        ),
    ],
)
def test_an_operation_is_warned_of_only_if_it_breaks_older_code(write, operations, expected):
    write(operations)
    found = [f"{message.id.removeprefix('raftlog.')} {message.msg}" for message in check_migrations(None)]
    assert len(found) == len(expected)
    assert all(text.startswith(words) for text, words in zip(found, expected, strict=True))


def test_an_installed_package_is_checked_against_the_database_only(write, monkeypatch):
    write("migrations.RemoveField('order', 'note')")
    monkeypatch.setattr(apps.get_app_config("bazaar"), "path", "/venv/lib/site-packages/bazaar")
    [message] = check_migrations(None)
    assert (message.id, "Stop the application on all hosts" in message.hint) == ("raftlog.W011", True)
    monkeypatch.setitem(connections[load_settings().database].settings_dict, "NAME", "/no/such/file")
    assert check_migrations(None) == []


def test_only_migrations_that_older_code_may_meet_are_checked(write, monkeypatch):
    write("migrations.RemoveField('order', 'note')", applied=())
    assert check_migrations(None) == []  # the app is new here
    monkeypatch.setitem(connections[load_settings().database].settings_dict, "NAME", "/no/such/file")
    assert len(check_migrations(None)) == 1  # without a database, only the newest migration counts
    assert check_migrations(None, databases=[]) == []  # before the node starts


def test_development_settings_get_the_warning(write):
    write("migrations.AddField('order', 'paid', models.BooleanField(default=False))")
    with override_settings(RAFTLOG={"DATABASE": load_settings().database}):
        assert [message.id for message in check_migrations(None)] == ["raftlog.W010"]


def test_models_of_another_database_are_not_checked(write):
    class Elsewhere:
        def allow_migrate(self, db, app_label, model_name=None, **hints):
            return model_name != "order"

    write("migrations.RemoveField('order', 'note'), migrations.DeleteModel('Payment')")
    with override_settings(DATABASE_ROUTERS=[Elsewhere()]):
        [message] = check_migrations(None)
    assert "the table of Payment" in message.msg


def test_what_is_applied_is_not_warned_of(write):
    write("migrations.RemoveField('order', 'note')", applied=("0001_initial", "0002_next"))
    assert check_migrations(None) == []
