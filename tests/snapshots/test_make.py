"""A snapshot is made while the database is in use, checked chunk by chunk, and installed into the open file."""

import sqlite3
from pathlib import Path

import pytest
from django.db import connection

from raftlog.backends.sqlite3 import snapshot
from raftlog.client.node_log import use_log
from raftlog.client.transaction_log import InlineLog
from raftlog.exceptions.storage import SnapshotError
from raftlog.snapshots import make as snapshots
from raftlog.snapshots.file import TAIL, read_header, verify_snapshot
from tests.apply.conftest import migrated_sqlite
from tests.apply.log import CLUSTER, apply_all, inserting, opened
from tests.apply.machines import new_machine
from tests.apply.warehouse.models import Item
from tests.snapshots.log_base import describe


def never(index, term):
    raise AssertionError("not to be asked")


@pytest.fixture
def machine(tmp_path, django_db_blocker):
    """The machine of one node, with two items at index 5."""
    use_log("default", InlineLog())
    with django_db_blocker.unblock(), migrated_sqlite(tmp_path):
        machine = new_machine("default")
        writer = opened()
        writer.add_item("screw", stock=100)
        writer.add_item("nut", stock=50)
        apply_all(machine, writer.payloads)
        machine.writer = writer
        yield machine
        machine.close()


def add(machine, name):
    apply_all(machine, [machine.writer.add(inserting(Item(pk=200, name=name), base=machine.last_applied))])


def names():
    return sorted(Item.objects.values_list("name", flat=True))


def database_file() -> Path:
    return Path(connection.settings_dict["NAME"])


def test_the_header_of_a_snapshot_has_its_position_and_its_rows(machine, tmp_path):
    header = snapshots.make_snapshot(machine.alias, tmp_path / "snapshot", describe)
    assert header == read_header(tmp_path / "snapshot") == verify_snapshot(tmp_path / "snapshot")
    assert (header.vendor, header.cluster_id, header.index, header.term) == ("sqlite", CLUSTER, 5, 1)
    assert header.base == describe(5, 1)
    assert (header.rows["warehouse_item"], header.rows["raftlog_clientsession"]) == (2, 1)
    assert not (tmp_path / "snapshot.part").exists()


def test_a_snapshot_of_sqlite_is_a_database(machine, tmp_path):
    snapshots.make_snapshot(machine.alias, tmp_path / "snapshot", describe)
    opened = sqlite3.connect(f"file:{tmp_path / 'snapshot'}?mode=ro", uri=True)
    assert opened.execute("SELECT name FROM warehouse_item ORDER BY 1").fetchall() == [("nut",), ("screw",)]
    opened.close()
    assert [path.name for path in tmp_path.glob("snapshot*")] == ["snapshot"]


def test_an_installed_snapshot_resets_the_database_to_its_index_and_apply_continues_from_there(machine, tmp_path):
    snapshots.make_snapshot(machine.alias, tmp_path / "snapshot", describe)
    at = machine.position(), machine.watch.history.value_at(5)
    add(machine, "washer")
    connection.close()
    snapshots.install_into(machine, tmp_path / "snapshot")
    assert (machine.position(), machine.watch.history.value_at(5)) == at
    assert names() == ["nut", "screw"]
    add(machine, "bolt")
    assert machine.last_applied == 6
    assert names() == ["bolt", "nut", "screw"]


def test_a_snapshot_makes_the_database_where_there_is_none(machine, tmp_path):
    snapshots.make_snapshot(machine.alias, tmp_path / "snapshot", describe)
    machine.close()
    connection.close()
    for suffix in ("", "-wal", "-shm"):
        database_file().with_name(database_file().name + suffix).unlink(missing_ok=True)
    snapshots.install_snapshot("default", tmp_path / "snapshot")
    assert names() == ["nut", "screw"]
    assert new_machine("default").last_applied == 5


def test_an_installed_snapshot_does_not_count_as_an_edit_by_hand(machine, tmp_path):
    snapshots.make_snapshot(machine.alias, tmp_path / "snapshot", describe)
    machine.notice_other_writers()
    machine.watch.take_changed_at()
    changes = machine.watch.changes
    snapshots.install_into(machine, tmp_path / "snapshot")
    machine.notice_other_writers()
    assert machine.watch.changes == changes


def test_a_damaged_snapshot_is_named_and_not_installed(machine, tmp_path):
    path = tmp_path / "snapshot"
    snapshots.make_snapshot(machine.alias, path, describe)
    add(machine, "washer")
    content = bytearray(path.read_bytes())
    content[5_000] ^= 1
    path.write_bytes(content)
    with pytest.raises(SnapshotError, match="snapshot does not match its checksum"):
        snapshots.install_into(machine, path)
    assert names() == ["nut", "screw", "washer"]
    add(machine, "bolt")
    assert machine.last_applied == 7


def test_a_file_without_its_end_is_not_a_snapshot(machine, tmp_path):
    path = tmp_path / "snapshot"
    snapshots.make_snapshot(machine.alias, path, describe)
    content = path.read_bytes()
    for end in (0, 1, TAIL.size - 1, TAIL.size, 200, len(content) - 1):
        path.write_bytes(content[:end])
        with pytest.raises(SnapshotError, match="is not a raftlog snapshot, or it is truncated"):
            read_header(path)


def test_damage_to_each_byte_after_the_content_is_found(machine, tmp_path):
    path = tmp_path / "snapshot"
    header = snapshots.make_snapshot(machine.alias, path, describe)
    content = path.read_bytes()
    with path.open("r+b") as file:
        for at in range(header.database_bytes, len(content)):
            file.seek(at)
            file.write(bytes([content[at] ^ 0x10]))
            file.flush()
            with pytest.raises(SnapshotError):
                read_header(path)
            file.seek(at)
            file.write(content[at : at + 1])


def test_no_snapshot_is_made_of_a_database_that_has_diverged(machine, tmp_path):
    machine.watch.diverge(machine.watch.history, "row 1 of table warehouse_item")
    machine.notice_other_writers()
    with pytest.raises(SnapshotError, match=r"majority's .row 1 of table warehouse_item"):
        snapshots.make_snapshot(machine.alias, tmp_path / "snapshot", never)
    assert list(tmp_path.glob("snapshot*")) == []


def test_a_snapshot_of_a_newer_raftlog_is_refused(machine, tmp_path, monkeypatch):
    snapshots.make_snapshot(machine.alias, tmp_path / "snapshot", describe)
    monkeypatch.setattr("raftlog.snapshots.make.SCHEMA_VERSION", 1)
    with pytest.raises(SnapshotError, match=r"version \d+ of raftlog's tables, .* supports only version 1;"):
        snapshots.install_into(machine, tmp_path / "snapshot")


def test_a_snapshot_whose_tables_cannot_be_migrated_is_refused(machine, tmp_path, monkeypatch):
    snapshots.make_snapshot(machine.alias, tmp_path / "snapshot", describe)
    monkeypatch.setattr("raftlog.snapshots.make.SCHEMA_VERSION", 99)
    with pytest.raises(SnapshotError, match=r"version \d+ of raftlog's tables, which cannot be migrated to version 99"):
        snapshots.install_into(machine, tmp_path / "snapshot")


def test_make_durable_returns_the_last_index_on_the_disk(machine, monkeypatch):
    synced = []
    monkeypatch.setattr(snapshot, "make_durable_file", synced.append)
    assert snapshots.make_durable(machine.alias) == 5
    wal = database_file().with_name(database_file().name + "-wal")
    assert synced == [wal]  # SQLite syncs the database (test_durable.py: why nobody else may)


def test_a_node_frees_the_space_of_a_large_wal(machine, monkeypatch):
    monkeypatch.setattr("raftlog.backends.sqlite3.apply_port.LARGE_WAL", 0)
    wal = database_file().with_name(database_file().name + "-wal")
    assert wal.stat().st_size > 0
    machine.notice_other_writers()
    assert wal.stat().st_size == 0
