"""After a restore, a data migration gives its rows the same keys again, and later rows get unused ones."""

import contextvars
import io

import pytest
from django.apps import apps
from django.core.management import call_command
from django.db import connection, migrations, models
from django.db.migrations.loader import MigrationLoader
from django.db.models.signals import post_migrate

from raftlog.apply.administration import administration_of
from raftlog.conf import current_settings
from raftlog.operations.recovery.adopt import leave
from tests.contrib.backups.site import REPLACE, create, release, site

__all__ = ["site"]  # the fixture

TABLE = "warehouse_currency"
USED = 3  # keys that the table had issued before the restore


def insert(table=TABLE):
    with connection.cursor() as cursor:
        cursor.execute(f"INSERT INTO {table} DEFAULT VALUES RETURNING id")
        return cursor.fetchall()[0][0]


def create_model(name="Currency"):
    return migrations.CreateModel(name, [("id", models.AutoField(primary_key=True))])


def rebuild():
    """SQLite copies the table for this."""
    return migrations.AddField("Currency", "rate", models.IntegerField(db_default=1))


def fail(apps, editor):
    raise ZeroDivisionError


class Project:
    """The migrations of the app `warehouse`, which are named "1", "2" and so on."""

    def __init__(self):
        self.migrations = {}
        self.seeded = []  # the keys that seed() has got

    def seed(self):
        return migrations.RunPython(lambda apps, editor: self.seeded.append(insert()))

    def write(self, *steps, atomic=True):
        self.migrations = {}
        for number, operations in enumerate(steps, 1):
            migration = migrations.Migration(str(number), "warehouse")
            migration.operations, migration.atomic = operations, atomic
            migration.dependencies = [("warehouse", str(number - 1))] if number > 1 else []
            self.migrations["warehouse", str(number)] = migration

    def migrate(self, *target):
        """Like another process, each run inherits nothing but the database."""
        output = io.StringIO()
        try:
            contextvars.copy_context().run(call_command, "migrate", "warehouse", *target, stdout=output)
        finally:
            connection.close()
        return output.getvalue()


@pytest.fixture
def project(site, monkeypatch):
    """A database that has been restored to a time before TABLE was created."""
    release(create(TABLE), *[f"INSERT INTO {TABLE} DEFAULT VALUES"] * USED)
    site.restore(site.first_backup, *REPLACE)
    site.last_key()
    project = Project()

    def load_disk(loader):
        loader.disk_migrations, loader.migrated_apps, loader.unmigrated_apps = project.migrations, {"warehouse"}, set()

    monkeypatch.setattr(MigrationLoader, "load_disk", load_disk)
    monkeypatch.setattr(post_migrate, "receivers", [])  # the database lacks the tables of Django's apps
    monkeypatch.setattr(post_migrate, "sender_receivers_cache", {})
    yield project
    connection.close()


@pytest.mark.parametrize("history", ["one migration", "two migrations", "rebuilt", "renamed"])
def test_a_data_migration_gives_the_same_keys_and_later_rows_get_new_ones(project, history):
    steps = {
        "one migration": [[create_model(), project.seed()]],
        "two migrations": [[create_model()], [project.seed()]],
        "rebuilt": [[create_model()], [rebuild()], [project.seed()]],
        "renamed": [[create_model("Money")], [migrations.AlterModelTable("Money", TABLE)], [project.seed()]],
    }
    project.write(*steps[history])
    project.migrate()
    assert (project.seeded, insert()) == ([1], USED + 1)


@pytest.mark.parametrize("atomic", [True, False])
def test_a_migrate_that_fails_is_completed_by_the_next(project, atomic):
    project.write([create_model()], [migrations.RunPython(fail)], atomic=atomic)
    with pytest.raises(ZeroDivisionError):
        project.migrate()
    assert "raftlog_newtables" not in connection.introspection.table_names(include_views=True)
    project.write([create_model()], [project.seed()], atomic=atomic)
    project.migrate()
    assert (project.seeded, insert()) == ([1], USED + 1)


def test_a_table_that_a_failed_migration_has_committed_is_raised_too(project):
    project.write([create_model(), migrations.RunPython(fail)], atomic=False)
    with pytest.raises(ZeroDivisionError):
        project.migrate()
    project.migrate("--fake")
    assert insert() == USED + 1


def test_leaving_drops_both_views(project):
    project.write([create_model()], [project.seed()])
    project.migrate("1")
    leave(current_settings(), "stamp")
    with administration_of(connection).querying() as query:
        catalog = "sqlite_master" if connection.vendor == "sqlite" else "(SELECT viewname FROM pg_views) AS v (name)"
        views = {name for (name,) in query(f"SELECT name FROM {catalog}")}
    assert not views & {"raftlog_usedkeys", "raftlog_newtables"}


def test_a_migrate_in_steps_waits_for_the_last_data_migration(project):
    project.write([create_model()], [project.seed()], [rebuild()])
    assert "the data migration warehouse.2 is not applied" in project.migrate("1")
    assert "is not applied" not in project.migrate("2")
    assert (project.seeded, insert()) == ([1], USED + 1)


def test_the_rows_of_a_receiver_of_post_migrate_get_the_same_keys(project):
    def seed(**kwargs):
        project.seeded.append(insert())

    project.write([create_model()])
    post_migrate.connect(seed, sender=[app for app in apps.get_app_configs() if app.models_module][-1])
    project.migrate()
    assert (project.seeded, insert()) == ([1], USED + 1)


def test_a_table_that_is_not_new_is_raised_as_soon_as_it_is_renamed(project):
    steps = [[create_model("Money")], [migrations.AlterModelTable("Money", TABLE), project.seed()]]
    project.write(steps[0])
    project.migrate()
    project.write(*steps)
    project.migrate()
    assert project.seeded == [USED + 1]


def test_a_table_that_is_not_new_reuses_no_key_when_it_is_rebuilt(project):
    project.write([create_model()])
    project.migrate()
    project.write([create_model()], [rebuild(), project.seed()])
    project.migrate()
    assert project.seeded == [USED + 1]


def test_a_later_migrate_leaves_a_counter_that_the_project_has_reset(project):
    project.write([create_model()])
    project.migrate()
    with connection.cursor() as cursor:
        if connection.vendor == "sqlite":
            cursor.execute("DELETE FROM sqlite_sequence WHERE name = %s", [TABLE])
        else:
            cursor.execute(f"ALTER SEQUENCE {TABLE}_id_seq RESTART")
    project.write([create_model()], [create_model("Other")])
    project.migrate()
    assert insert() == 1
