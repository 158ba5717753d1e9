"""After `raft restore`, new rows get no primary key that another database may still hold."""

import io
import json
import re
from datetime import UTC, datetime

import msgspec
import pytest
from django.core.management import CommandError, call_command
from django.db import connection, connections

from raftlog.apply.key_counters import key_counters_of
from raftlog.apply.port import port_of
from raftlog.apply.transactions import fragments
from raftlog.apply.transactions.write_set import FAST_PATH, SequencePositions, encode_write_set
from raftlog.conf import load_settings
from raftlog.contrib.backups.archive import Piece, save_piece
from raftlog.contrib.backups.make import back_up_to_file
from raftlog.contrib.backups.names import StoredSnapshot, new_id
from raftlog.contrib.backups.storage import BackupStorage
from raftlog.contrib.backups.store import BackupStore
from raftlog.operations.inspection.committed_log import LogPosition
from raftlog.operations.recovery.empty import empty_database
from raftlog.operations.recovery.new_cluster import open_directory
from raftlog.raft.consensus.entries import FRAGMENT
from raftlog.raft.consensus.log_base import LogBase
from raftlog.snapshots.signing import signing_keys
from tests.apply.log import CLUSTER, START, apply_all, batch, inserting, opened
from tests.apply.machines import new_machine
from tests.apply.warehouse.models import Item
from tests.contrib.backups.fakes import overwrite
from tests.contrib.backups.restored import MEMBERS, start

REPLACE = ("--replace", "--move-aside", "all")
FROM_STORAGE = ("--storage", "backups", *REPLACE)
WARNING = "may be issued again"


class Site:
    """A host whose first backup has the item with the key 1."""

    def __init__(self, directory):
        self.settings, self.directory = load_settings(), directory
        self.store = BackupStore(BackupStorage(self.settings, "backups"), "raftlog", CLUSTER)
        self.log = opened()
        self.insert(1)
        self.first_backup, self.first_index = self.back_up(), len(self.log.payloads)

    def inserting(self, key):
        write_set = inserting(Item(pk=key, name=f"item {key}", stock=0), base=len(self.log.payloads))
        if connection.vendor == "postgresql":
            write_set.steps.append(SequencePositions([("public.warehouse_item_id_seq", key, True)]))
        return write_set

    def insert(self, key):
        self.log.add(self.inserting(key))

    def apply(self):
        machine = new_machine("default")
        apply_all(machine, self.log.payloads[machine.last_applied :])
        machine.close()
        connection.close()

    def back_up(self):
        self.apply()
        path = self.directory / f"backup-{len(self.log.payloads)}"

        def describe(index, term):
            return LogBase(index=index, term=term, log_time=START, configuration_index=1, configuration=MEMBERS)

        header = back_up_to_file("default", path, describe, lambda done, total: None)
        with path.open("rb") as file:
            self.store.save(StoredSnapshot(LogPosition.of_base(header.base), datetime.now(UTC), new_id()), file)
        return str(path)

    def archive(self):
        entries = batch(self.log.payloads[self.first_index :], self.first_index + 1)
        piece = Piece(CLUSTER, LogPosition(self.first_index, 1, START), [entries])
        return save_piece(self.store, piece, signing_keys(self.settings.secret_keys)[0])

    def lose_database(self):
        empty_database(self.settings, "lost")

    def restore(self, *arguments):
        output = io.StringIO()
        call_command("raft", "restore", *map(str, arguments), stdout=output, stderr=io.StringIO())
        return output.getvalue()

    def last_key(self):
        """Apply the restored log, and return the key after which the items continue."""
        start(self.settings)
        counters = key_counters_of(connection).read_database()
        connection.close()
        return counters["warehouse_item" if connection.vendor == "sqlite" else "public.warehouse_item_id_seq"]


@pytest.fixture
def site(replicated, settings, tmp_path):
    storage = {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": tmp_path / "store"}}
    settings.STORAGES = {"backups": storage}
    settings.RAFTLOG = {"CLUSTER": "raftlog", "NODE_ID": "a", "DATA_DIR": tmp_path / "data"}
    return Site(tmp_path)


def test_keys_continue_after_those_of_the_replaced_database(site):
    site.insert(7)
    site.apply()
    with open_directory(site.settings, cluster_id=CLUSTER):
        pass
    assert WARNING not in site.restore(site.first_backup, *REPLACE)
    assert site.last_key() == 7
    assert list(Item.objects.values_list("pk", flat=True)) == [1]
    connection.close()


def test_keys_continue_after_those_of_the_archive(site):
    for key in (2, 9, 5):
        site.insert(key)
    site.archive()
    site.lose_database()
    site.restore(*FROM_STORAGE, "--to-index", site.first_index + 1)
    assert site.last_key() == 9
    assert sorted(Item.objects.values_list("pk", flat=True)) == [1, 2]
    connection.close()


@pytest.mark.parametrize("replicated", ["sqlite"], indirect=True)
def test_rows_that_get_their_keys_when_applied_are_counted(site):
    site.insert(10)
    for number in range(4):
        write_set = inserting(Item(name=f"without a key {number}", stock=0), base=len(site.log.payloads))
        site.log.add(msgspec.structs.replace(write_set, flags=FAST_PATH))
    site.archive()
    site.lose_database()
    site.restore(*FROM_STORAGE, "--to-index", site.first_index + 2)
    assert site.last_key() == 14
    assert sorted(Item.objects.values_list("pk", flat=True)) == [1, 10, 11]
    connection.close()


def test_the_keys_of_a_large_transaction_are_found(site):
    write_set = site.inserting(30)
    *parts, last = fragments.cut(write_set, fragments.encode_rest(write_set), b"stream")
    for part in parts:
        site.log.raw(site.log.payload(FRAGMENT, encode_write_set(part)))
    site.log.add(last)
    site.archive()
    site.lose_database()
    site.restore(*FROM_STORAGE, "--to-index", site.first_index + 1)
    assert site.last_key() == 30


def test_a_later_backup_shows_the_keys_that_no_archive_has(site):
    site.insert(12)
    site.back_up()
    site.lose_database()
    site.restore(*FROM_STORAGE, "--to-index", site.first_index)
    assert site.last_key() == 12


def test_a_lower_counter_of_the_replaced_database_is_ignored(site):
    site.insert(3)
    site.apply()
    site.insert(8)
    site.archive()
    assert WARNING in site.restore(*FROM_STORAGE)  # that database is behind
    assert site.last_key() == 8


def test_a_restore_that_is_interrupted_and_repeated_keeps_the_keys(site, monkeypatch):
    site.insert(7)
    site.apply()

    def fails(*arguments, **keywords):
        raise OSError("the power went")

    with monkeypatch.context() as patched:
        patched.setattr("raftlog.contrib.backups.restore.begin_new_cluster", fails)
        with pytest.raises(CommandError, match="the power went"):
            site.restore(site.first_backup, *REPLACE)
    for _ in range(2):
        site.restore(site.first_backup, *REPLACE)
    assert site.last_key() == 7


def test_a_table_that_the_restored_state_lacks_is_named(site):
    key = "integer PRIMARY KEY AUTOINCREMENT" if connection.vendor == "sqlite" else "serial PRIMARY KEY"
    with port_of(connections["default"]).applying(), connection.cursor() as cursor:
        cursor.execute(f"CREATE TABLE later (id {key})")
        cursor.execute("INSERT INTO later DEFAULT VALUES")
    connection.close()
    assert re.search(r"The restored state has no \S*later\S* \(up to 1\),", site.restore(site.first_backup, *REPLACE))
    assert site.last_key() == 1


def test_a_damaged_later_file_gives_a_warning_but_does_not_prevent_the_restore(site):
    site.insert(2)
    overwrite(site.store, site.archive(), b"damaged")
    site.lose_database()
    result = json.loads(site.restore(*FROM_STORAGE, "--to-index", site.first_index, "--json"))
    assert result["warnings"][0].startswith("Some used keys may be unknown")
    assert site.last_key() == 1


def test_without_a_database_or_an_archive_the_warning_precedes_the_confirmation(site, other_database, monkeypatch):
    site.lose_database()
    monkeypatch.setattr("builtins.input", lambda question: "no")
    output = io.StringIO()
    with pytest.raises(CommandError, match="Cancelled"):
        call_command("raft", "restore", site.first_backup, "--replace", stdout=output)
    assert WARNING in output.getvalue()
    assert f"If a row of DATABASES[{other_database!r}] holds such a key" in output.getvalue()
