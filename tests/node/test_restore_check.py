"""Which answers make a node stop serving, and how long that lasts (rule: replaced clusters)."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from raftlog import conf
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.exceptions.storage import StorageFailed
from raftlog.node import restore_check
from raftlog.node.restore_check import ReplacedIncarnations, RestoreCheck
from raftlog.operations.recovery.found_restores import FoundRestore, save_restores
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.log.data_directory import RESTORES
from raftlog.raft.log.storage import open_storage
from raftlog.raft.server.monitor import Monitor

SERVERS = {name: Server(f"ws://{name}", name * 32) for name in "abcd"}


def restored_over(*node_ids, cluster_id="new"):
    return ReplacedIncarnations(cluster_id, [SERVERS[node_id].incarnation for node_id in node_ids])


@pytest.fixture
def storage(tmp_path):
    with closing(open_storage(tmp_path, node_id="b", new_incarnation="b" * 32, segment_bytes=4096)) as opened:
        yield opened


@pytest.fixture
def stops(storage, tmp_path, monkeypatch):
    """Start b, whose cluster has the learner d, while these addresses answer. Return whether b stops serving."""

    def start(answers, servers=SERVERS, cluster_id="old"):
        def send(settings, request, *, target, timeout):
            if target not in answers:
                raise NodeUnavailable("refused")
            return answers[target]

        monkeypatch.setattr(restore_check, "send", send)
        reasons = []
        raft = SimpleNamespace(configuration=Configuration(cluster_id).with_members(servers, "abc"))
        state = SimpleNamespace(monitor=Monitor(), raft=raft, stop_serving=reasons.append)
        service = SimpleNamespace(state=state, peers={}, died=None)
        RestoreCheck(conf.load_settings({"NODE_ID": "b", "DATA_DIR": tmp_path}), service, storage).check_before_start()
        return bool(reasons)

    return start


def test_only_a_restore_over_the_voter_at_its_recorded_address_counts(stops):
    assert not stops({"ws://a": restored_over()}), "a spare at that address, or `raft recover`"
    assert not stops({"ws://copy": restored_over("a")}), "a copy of its disk elsewhere"
    assert not stops({"ws://a": restored_over("c")}), "another voter's directory"
    assert not stops({"ws://d": restored_over("d")}), "a learner"
    assert stops({"ws://a": restored_over("a")})


def test_a_restore_of_this_clusters_backup_counts_although_it_has_found_no_directory(stops):
    assert not stops({"ws://a": ReplacedIncarnations("new", ["another"])})
    assert not stops({"ws://copy": ReplacedIncarnations("new", ["old"])})
    assert stops({"ws://a": ReplacedIncarnations("new", ["old"])})


def test_a_joining_node_ignores_the_configurations_from_before_the_restore(stops):
    assert not stops({"ws://a": restored_over("a")}, SERVERS | {"b": Server("ws://b", "0" * 32)})


def test_a_restart_does_not_forget_the_restore_but_a_recovery_does(stops):
    assert stops({"ws://a": restored_over("a")})
    assert stops({})
    assert not stops({}, cluster_id="recovered")


def test_an_override_covers_only_one_restore(stops, storage):
    save_restores(storage, [FoundRestore("a", "old", "new", is_ignored=True)])
    assert not stops({"ws://a": restored_over("a")})
    assert stops({"ws://a": restored_over("a", cluster_id="newer")})


def test_a_damaged_record_prevents_the_start(stops, tmp_path):
    (tmp_path / RESTORES).write_text("[{")
    with pytest.raises(StorageFailed, match="is damaged"):
        stops({})
