"""A node whose database is gone needs a peer's snapshot, which replaces no rows that somebody has edited."""

from unittest.mock import Mock

import pytest
from django.db import connections

from raftlog import conf
from raftlog.exceptions.apply import ApplyStopped, DatabaseReplaced
from raftlog.node.node import Node
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.consensus.state import HardState
from raftlog.raft.log.storage import open_storage
from raftlog.snapshots.heal import Healing
from tests.apply.conftest import default_database


@pytest.mark.parametrize(("members", "is_refused"), [("a", True), ("ab", False)])
def test_a_node_without_its_database_starts_only_if_there_are_other_members(
    tmp_path, django_db_blocker, members, is_refused
):
    servers = {name: Server(f"ws://127.0.0.1:{port}") for port, name in enumerate(members, 1)}
    configuration = Configuration("c" * 32, servers, tuple(servers))
    storage = open_storage(tmp_path / "raft", node_id="a", cluster="raftlog", new_incarnation="a" * 32)
    storage.hard_state.save(HardState(current_term=1, voted_for=""))
    storage.log.reset_to(LogBase(index=9, term=1, configuration_index=1, configuration=configuration))
    storage.close()
    options = {"NODE_ID": "a", "MEMBERS": {"a": "ws://127.0.0.1:1"}, "DATA_DIR": str(tmp_path / "raft")}
    database = {"ENGINE": "raftlog.backends.sqlite3", "NAME": str(tmp_path / "db.sqlite3")}
    with django_db_blocker.unblock(), default_database(database):
        node = Node(conf.load_settings(options))
        try:
            if is_refused:
                with pytest.raises(ApplyStopped, match="raft restore"):
                    node.start()
            else:
                node.start()
                assert any(problem.code == "snapshot_needed" for problem in node.status().problems)
                node.stop()
        finally:
            connections["default"].close()


def healing_with(**given) -> Healing:
    raft = Mock(**{"log.base.index": 0, "log.last_index": 5})
    others = {name: Mock() for name in ("_install", "_refuse_unreplicated", "_check_position", "_find_edits", "_tally")}
    return Healing(_machine=Mock(last_applied=5), _raft=raft, **others | given)


def test_a_scan_of_a_database_that_was_replaced_meanwhile_does_not_count():
    def scans():
        healing.recover(DatabaseReplaced("during the first scan"))
        yield ""
        yield "a row of the new database"

    healing = healing_with(_find_edits=scans().__next__)
    assert [healing.edits(), healing.edits()] == ["a row of the new database"] * 2


def test_a_snapshot_does_not_count_as_installed_after_an_unexpected_error(tmp_path):
    healing = healing_with(_install=Mock(side_effect=MemoryError))
    snapshot = healing.offer(tmp_path)
    with pytest.raises(MemoryError):
        healing.install([], Mock())
    assert snapshot.is_over.is_set()
    assert snapshot.failure
