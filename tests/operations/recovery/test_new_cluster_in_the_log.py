"""A log can continue as the log of another cluster. Nodes apply it."""

import subprocess

import pytest
from django.db import connection

from raftlog import conf
from raftlog.exceptions.apply import ApplyStopped
from raftlog.operations.recovery.empty import empty_database
from raftlog.raft.consensus.configuration import Configuration, Server, encode_configuration
from tests.apply.log import CLUSTER, apply_all, opened
from tests.apply.machines import new_machine
from tests.apply.warehouse.models import Item

NEW = "d" * 32


def begins(cluster_id, *, recovered_from):
    servers = {"a": Server("ws://a", "a" * 32)}
    return encode_configuration(Configuration(cluster_id, servers, ("a",), recovered_from=recovered_from))


def test_a_new_cluster_in_the_log_is_adopted(replicated):
    machine = new_machine("default")
    apply_all(machine, opened().payloads)
    apply_all(machine, [begins(NEW, recovered_from=CLUSTER)])
    assert machine.position() == (NEW, 4, 1)
    machine.close()
    assert new_machine("default").position() == (NEW, 4, 1)


def test_a_configuration_of_any_other_cluster_is_still_refused(replicated):
    machine = new_machine("default")
    apply_all(machine, opened().payloads)
    with pytest.raises(ApplyStopped, match=f"entry 4 belongs to cluster {NEW}, but the database to {CLUSTER}"):
        apply_all(machine, [begins(NEW, recovered_from="e" * 32)])
    assert machine.position() == (CLUSTER, 3, 1)
    machine.close()


def test_a_database_is_emptied_and_kept(replicated, tmp_path):
    Item.objects.create(name="there", stock=1)
    notes = empty_database(conf.load_settings({"DATA_DIR": tmp_path / "raft"}), "20260101-000000")
    if replicated == "sqlite":
        assert any(".before-20260101-000000" in note for note in notes)
        return  # only the node may make the new file
    (kept,) = tmp_path.glob("*.before-20260101-000000.dump")
    assert f"tables and views of DATABASES['default'] are now in {kept}" in notes[0]
    shown = subprocess.run(["pg_restore", "--data-only", "--file=-", kept], check=True, capture_output=True, text=True)
    assert "\tthere\t" in shown.stdout
    with connection.cursor() as cursor:
        assert connection.introspection.table_names(cursor) == []
