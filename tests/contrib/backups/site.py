"""A host that is backed up, archived and restored in the test's process."""

import io
from datetime import UTC, datetime

import pytest
from django.core.management import call_command
from django.db import connection, connections

from raftlog.apply.key_counters import key_counters_of
from raftlog.apply.port import port_of
from raftlog.apply.transactions.write_set import SequencePositions
from raftlog.conf import load_settings
from raftlog.contrib.backups.archive import Piece, save_piece
from raftlog.contrib.backups.make import back_up_to_file
from raftlog.contrib.backups.names import StoredSnapshot, new_id
from raftlog.contrib.backups.storage import BackupStorage
from raftlog.contrib.backups.store import BackupStore
from raftlog.operations.inspection.committed_log import LogPosition
from raftlog.operations.recovery.empty import empty_database
from raftlog.raft.consensus.log_base import LogBase
from raftlog.snapshots.signing import signing_keys
from tests.apply.log import CLUSTER, START, apply_all, batch, inserting, opened
from tests.apply.machines import new_machine
from tests.apply.warehouse.models import Item
from tests.contrib.backups.restored import MEMBERS, start

REPLACE = ("--replace", "--move-aside", "all")
FROM_STORAGE = ("--storage", "backups", *REPLACE)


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


def create(table):
    key = "integer PRIMARY KEY AUTOINCREMENT" if connection.vendor == "sqlite" else "serial PRIMARY KEY"
    return f"CREATE TABLE {table} (id {key})"


def release(*statements):
    """Change the database that will be replaced."""
    with port_of(connections["default"]).applying(), connection.cursor() as cursor:
        for statement in statements:
            cursor.execute(statement)
    connection.close()


@pytest.fixture
def site(replicated, settings, tmp_path):
    storage = {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": tmp_path / "store"}}
    settings.STORAGES = {"backups": storage}
    settings.RAFTLOG = {"CLUSTER": "raftlog", "NODE_ID": "a", "DATA_DIR": tmp_path / "data"}
    return Site(tmp_path)
