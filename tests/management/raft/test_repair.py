"""`raft repair --database` moves a database aside, and names the source of the new one. Without a source it refuses."""

import io
import sqlite3
from contextlib import closing

import pytest
from django.core.management import CommandError
from django.db import connections

from raftlog import conf
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.exceptions.storage import DirectoryInUse, RecoveryError
from raftlog.management.output import Output
from raftlog.management.raft import repair as module
from raftlog.management.raft.repair import repair_database
from raftlog.operations.recovery import elsewhere
from raftlog.operations.status.report import NodeStatus
from raftlog.raft.consensus.configuration import Configuration, Server, encode_configuration
from raftlog.raft.consensus.entries import NO_OP_PAYLOAD, EntryBatch, Run
from raftlog.raft.log.storage import open_storage
from raftlog.raft.server.problems import Problem

MEMBERS = {name: f"ws://127.0.0.1:{1001 + number}" for number, name in enumerate("abc")}
HEALTHY = {"healthy": True, "problems": []}


def entries(first, count):
    configuration = encode_configuration(Configuration("c" * 32, {n: Server("ws://x") for n in "abc"}, tuple("abc")))
    payloads = [configuration if index == 1 else NO_OP_PAYLOAD for index in range(first, first + count)]
    return EntryBatch(first, [Run(count=count, term=1, log_time=5)], payloads)


@pytest.fixture
def settings(tmp_path):
    """The settings of node a, whose log holds entries 1-30."""
    made = conf.load_settings(
        {"NODE_ID": "a", "MEMBERS": MEMBERS, "DATA_DIR": str(tmp_path / "raft"), "SECRET_KEYS": ["k" * 32]}
    )
    storage = open_storage(
        made.data_dir, node_id="a", cluster=made.cluster, new_incarnation="1" * 32, segment_bytes=1 << 20
    )
    storage.log.append(entries(1, 30))
    storage.log.sync()
    storage.close()
    return made


@pytest.fixture
def database(tmp_path, monkeypatch):
    """A database file after a kill: its rows are still in the write-ahead log."""
    path = tmp_path / "db.sqlite3"
    monkeypatch.setitem(connections["default"].settings_dict, "NAME", str(path))
    monkeypatch.setattr(type(connections["default"]), "close", lambda self: None)  # the test's own is in memory
    writer = sqlite3.connect(path)
    writer.execute("PRAGMA journal_mode = WAL")
    writer.execute("PRAGMA wal_autocheckpoint = 0")
    writer.execute("CREATE TABLE t (v)")
    writer.execute("INSERT INTO t VALUES (77)")
    writer.commit()
    yield path
    writer.close()


@pytest.fixture
def peers(monkeypatch):
    """Address -> the node's status, or the exception that a question raises."""
    answers = dict.fromkeys(MEMBERS.values(), HEALTHY)

    def fetch_status(settings, target):
        if isinstance(answers[target], Exception):
            raise answers[target]
        return NodeStatus(**answers[target])

    monkeypatch.setattr(module, "fetch_status", fetch_status)
    monkeypatch.setattr(module, "fetch_replacement", lambda *arguments: None)
    return answers


def repair(settings, **options):
    """Repair the database. It has one row, which is in no log."""
    options = {"from_peers": False, "noinput": True, "move_aside": 1} | options
    return repair_database(settings, Output(io.StringIO()), options)


def reopened(settings):
    return open_storage(settings.data_dir, node_id="a", cluster=settings.cluster)


def test_the_database_is_kept_with_its_write_ahead_log_and_comes_from_a_whole_log(settings, database):
    done = repair(settings)
    assert done["source"] == "this node's log, entries 1-30"
    assert not database.exists()
    kept = done["kept"].removeprefix(f"{database} is now ")
    copy = sqlite3.connect(kept)
    assert copy.execute("SELECT v FROM t").fetchall() == [(77,)]
    copy.close()


def test_the_database_and_the_log_stay_if_no_snapshot_can_be_had(settings, database, monkeypatch):
    """The peers look healthy, but nothing listens at their addresses."""
    monkeypatch.setattr(module, "fetch_status", lambda settings, target: NodeStatus(**HEALTHY))
    monkeypatch.setattr(module, "applied_index", lambda alias: 20)
    with pytest.raises(RecoveryError, match=r"no peer has a snapshot that this host can restore \(b: .*; c: "):
        repair(settings, from_peers=True)
    assert database.exists()
    with closing(reopened(settings)) as storage:
        assert storage.log.base.index == 0


def test_from_peers_removes_applied_entries_from_the_log(settings, database, peers, monkeypatch):
    """The log then begins after the applied entries. So the node needs a snapshot, as after any compaction."""
    monkeypatch.setattr(module, "applied_index", lambda alias: 20)
    assert repair(settings, from_peers=True)["source"] == "a snapshot of b or c"
    storage = reopened(settings)
    assert (storage.log.base.index, storage.log.first_index, storage.log.last_index) == (20, 21, 30)
    assert storage.log.base.configuration.voters == ("a", "b", "c")
    storage.close()
    assert not database.exists()


def test_a_compacted_log_needs_a_healthy_peer(settings, database, peers, monkeypatch):
    monkeypatch.setattr(module, "applied_index", lambda alias: 20)
    repair(settings, from_peers=True)
    database.touch()
    peers[MEMBERS["b"]] = {"healthy": False, "problems": [Problem("diverged", "its database has diverged")]}
    assert repair(settings, move_aside=None)["source"] == "a snapshot of c"
    peers[MEMBERS["c"]] = NodeUnavailable("it is down")
    database.touch()
    with pytest.raises(CommandError, match="b: its database has diverged; c: it is down"):
        repair(settings)
    assert database.exists()


def test_a_peer_in_another_cluster_is_not_a_source(settings, database, peers, monkeypatch):
    """The peers have been recovered or restored without this host."""
    monkeypatch.setattr(module, "applied_index", lambda alias: 20)
    peers |= dict.fromkeys(MEMBERS.values(), HEALTHY | {"cluster_id": "d" * 32})
    with pytest.raises(CommandError, match=r"b: it belongs to another cluster, .*--rejoin"):
        repair(settings, from_peers=True)
    assert database.exists()


def test_nothing_is_touched_while_the_node_runs_or_its_log_is_damaged(settings, database):
    storage = reopened(settings)
    with pytest.raises(DirectoryInUse, match="is locked by process"):
        repair(settings)
    storage.close()
    (segment,) = settings.data_dir.glob("log-*.segment")
    data = bytearray(segment.read_bytes())
    data[data.index(b"ws://x")] ^= 1  # in the configuration, the first entry
    segment.write_bytes(data)
    with pytest.raises(CommandError, match="log"):
        repair(settings)
    assert database.exists()


def test_repair_changes_nothing_without_a_yes(settings, database, monkeypatch):
    monkeypatch.setattr("builtins.input", lambda question: "no")
    with pytest.raises(CommandError, match="nothing was changed"):
        repair(settings, noinput=False, move_aside=None)
    assert database.exists()


@pytest.mark.parametrize("options", [{"move_aside": None}, {"move_aside": 2}, {"move_aside": 2, "noinput": False}])
def test_rows_that_no_log_holds_are_moved_aside_only_with_their_number(settings, database, options):
    """Rule: unreplicated rows."""
    with pytest.raises(CommandError, match=r"1 table with 1 row: .* Nothing was changed.* --move-aside 1$"):
        repair(settings, **options)
    assert database.exists()


@pytest.mark.parametrize(("answer", "goes"), [("yes", False), ("1", True)])
def test_a_user_confirms_with_the_number_of_rows(settings, database, monkeypatch, answer, goes):
    asked = []
    monkeypatch.setattr("builtins.input", lambda question: asked.append(question) or answer)
    if goes:
        repair(settings, noinput=False, move_aside=None)
    else:
        with pytest.raises(CommandError, match="nothing was changed"):
            repair(settings, noinput=False, move_aside=None)
    assert "1 table with 1 row" in asked[0]
    assert "manage.py raft init --adopt" in asked[0]
    assert database.exists() is not goes


def test_from_peers_takes_a_database_that_is_older_than_the_log(settings, database, peers, monkeypatch):
    for applied in (20, 10):
        monkeypatch.setattr(module, "applied_index", lambda alias, applied=applied: applied)
        database.touch()
        repair(settings, from_peers=True)
        assert not database.exists()


def test_from_peers_refuses_a_database_that_is_ahead_of_the_log(settings, database, peers, monkeypatch):
    monkeypatch.setattr(module, "applied_index", lambda alias: 31)
    with pytest.raises(CommandError, match=r"entry 31, which the log lacks\. Repair without --from-peers"):
        repair(settings, from_peers=True)
    assert database.exists()


def test_a_member_that_was_added_later_is_asked_too(settings, peers, monkeypatch):
    """Only the log names it, and MEMBERS does not."""
    servers = {"a": Server(MEMBERS["a"]), "d": Server("ws://127.0.0.1:1004")}
    storage = reopened(settings)
    payload = encode_configuration(Configuration("c" * 32, servers, ("a", "d")))
    storage.log.append(EntryBatch(31, [Run(count=1, term=1, log_time=5)], [payload]))
    storage.log.sync()
    peers |= dict.fromkeys(MEMBERS.values(), NodeUnavailable("it is down"))
    peers[servers["d"].address] = HEALTHY | {"cluster_id": "c" * 32}
    monkeypatch.setattr(elsewhere, "fetch_status", module.fetch_status)
    with closing(storage):
        assert module.healthy_peers(settings)[0] == ["d"]
        assert elsewhere.find_member(settings).node_id == "d"
