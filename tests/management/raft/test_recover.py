"""`raft recover` creates no cluster whose only member could never serve."""

import sqlite3
from contextlib import closing

import pytest
from django.core.management import CommandError

from raftlog.operations.recovery.survivors import read_directory
from raftlog.raft.consensus.configuration import Configuration, Server, encode_configuration
from raftlog.raft.consensus.entries import NO_OP_PAYLOAD
from raftlog.raft.log.raft_log import load_raft_log
from raftlog.raft.log.storage import open_storage
from tests.apply.conftest import sqlite_database
from tests.apply.log import CLUSTER, apply_all, batch
from tests.apply.machines import new_machine
from tests.management.running import MEMBERS, raft

THREE = Configuration(CLUSTER, {name: Server(address) for name, address in MEMBERS.items()}, tuple(MEMBERS))
ENTRIES = [encode_configuration(THREE), NO_OP_PAYLOAD, NO_OP_PAYLOAD]


@pytest.fixture
def survivor(tmp_path, settings, django_db_blocker):
    """A function that prepares host a, whose database has applied two of the three entries in its log."""

    def survivor(compacted_to, diverged):
        with closing(open_storage(tmp_path / "a", node_id="a", new_incarnation="a" * 32)) as storage:
            storage.log.append(batch(ENTRIES, 1))
            storage.log.sync()
            if compacted_to:
                storage.log.compact_to(load_raft_log(storage.log).base_at(compacted_to))
        with closing(new_machine("default")) as machine:
            apply_all(machine, ENTRIES[:2])
        with closing(sqlite3.connect(next(tmp_path.glob("*.sqlite3")), isolation_level=None)) as raw:
            raw.execute("UPDATE raftlog_appliedindex SET diverged = ?", [diverged])

    settings.RAFTLOG = {"NODE_ID": "a", "MEMBERS": MEMBERS, "DATA_DIR": tmp_path / "a"}
    with django_db_blocker.unblock(), sqlite_database(tmp_path):
        yield survivor


@pytest.mark.parametrize(
    ("compacted_to", "diverged", "text"),
    [
        (3, "", "has applied entry 2, but its log begins after entry 3"),
        (2, "a row differs", r"has diverged \(a row differs\).* another survivor"),
        (0, "a row differs", "raft repair --database"),
    ],
)
def test_a_survivor_whose_database_needs_a_repair_is_refused(survivor, tmp_path, compacted_to, diverged, text):
    survivor(compacted_to, diverged)
    with pytest.raises(CommandError, match=text):
        raft("recover", "--execute", "--noinput")
    assert read_directory(tmp_path / "a").cluster_id == CLUSTER


def test_a_database_from_which_the_log_continues_is_enough(survivor, tmp_path):
    survivor(2, "")
    raft("recover", "--execute", "--noinput")
    assert read_directory(tmp_path / "a").cluster_id != CLUSTER
