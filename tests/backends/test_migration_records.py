"""A migration and its row in django_migrations are one entry, forwards and backwards."""

import pytest
from django.apps import apps
from django.core.management.sql import emit_pre_migrate_signal
from django.db import migrations, models
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.state import ProjectState

from raftlog.apply.transactions.write_set import decode_write_set
from tests.backends import cluster as sqlite
from tests.backends import postgresql
from tests.marks import VENDORS


class Migration(migrations.Migration):
    operations = [  # the index is deferred SQL
        migrations.CreateModel(
            "Crate", [("id", models.IntegerField(primary_key=True)), ("size", models.IntegerField(db_index=True))]
        )
    ]


@pytest.fixture(params=VENDORS)
def cluster(request, django_db_blocker, tmp_path):
    with django_db_blocker.unblock():
        made = (
            sqlite.SQLiteBackendCluster(tmp_path, 2)
            if request.param == "sqlite"
            else postgresql.PostgreSQLBackendCluster(2)
        )
        try:
            yield made
        finally:
            made.close()


def test_no_entry_has_the_schema_change_without_its_record(cluster):
    host = cluster.hosts[0]
    executor, migration = MigrationExecutor(host.connection), Migration("0001_crate", "depot")
    executor.recorder.record_applied("depot", "0000_earlier")  # creates the table
    emit_pre_migrate_signal(0, False, host.name, apps=apps, plan=[(migration, False)])

    def state():
        is_recorded = ("depot", "0001_crate") in executor.recorder.applied_migrations()
        # An entry without a base only reserves keys.
        count = sum(bool(decode_write_set(body).base) for body in cluster.entries[before:])
        return count, "depot_crate" in host.connection.introspection.table_names(), is_recorded

    before = len(cluster.entries)
    executor.apply_migration(ProjectState(), migration)
    assert state() == (1, True, True)
    with host.connection.cursor() as cursor:
        constraints = host.connection.introspection.get_constraints(cursor, "depot_crate")
    assert ["size"] in [each["columns"] for each in constraints.values()]
    executor.unapply_migration(ProjectState(), migration)
    assert state() == (2, False, False)
    cluster.assert_equal()
