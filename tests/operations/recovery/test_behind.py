"""`raft leave` asks the other members before it hands back a database. Directories stand in for their nodes."""

import io
import json
from contextlib import closing

import pytest
from django.core.management import CommandError, call_command
from django.db import connection

from raftlog.apply.metadata.tables import write_diverged
from raftlog.apply.transactions.write_set import WriteSet
from raftlog.conf import load_settings
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.operations.inspection.read_log import DirectorySource
from raftlog.operations.recovery import behind
from raftlog.operations.recovery.empty import empty_database, move_directory
from raftlog.operations.status.report import NodeStatus
from raftlog.raft.consensus.configuration import Configuration, Server, configuration_as_data, encode_configuration
from raftlog.raft.consensus.entries import NO_OP_PAYLOAD
from raftlog.raft.log.raft_log import load_raft_log
from raftlog.raft.log.storage import open_storage
from raftlog.raft.server.problems import Problem, ProblemCode
from raftlog.snapshots.unreplicated import inspect_database
from tests.apply.log import CLUSTER, apply_all, batch, opened
from tests.apply.machines import new_machine

MEMBERS = {name: f"ws://{name}:1" for name in "abc"}
THREE = Configuration(CLUSTER, {name: Server(address) for name, address in MEMBERS.items()}, tuple("abc"))
APPLIED = [encode_configuration(THREE), NO_OP_PAYLOAD]
WRITE = opened().add(WriteSet.of_steps([]))


@pytest.fixture
def member(replicated, tmp_path, settings, monkeypatch):
    """A function that makes a member answer. This host, a, has applied its whole log; only the log names b and c."""
    statuses = {}

    def fetch_status(settings, address):
        if address not in statuses:
            raise NodeUnavailable("it is down")
        return statuses[address]

    def member(name, later=(), *, compacted_to=0, **status):
        with closing(open_storage(tmp_path / name, node_id=name, new_incarnation=name * 32)) as storage:
            storage.log.append(batch([*APPLIED, *later], 1))
            storage.log.sync()
            if compacted_to:
                storage.log.compact_to(load_raft_log(storage.log).base_at(compacted_to))
        well = {"node_id": name, "cluster_id": CLUSTER, "problems": [], "configuration_index": 1}
        statuses[MEMBERS[name]] = NodeStatus(**well | status)

    monkeypatch.setattr(behind, "fetch_status", fetch_status)
    monkeypatch.setattr(behind, "NodeSource", lambda settings, address: DirectorySource(tmp_path / address[5]))
    settings.RAFTLOG = {"NODE_ID": "a", "DATA_DIR": tmp_path / "a"}
    member("a")
    with closing(new_machine("default")) as machine:
        apply_all(machine, APPLIED)
    return member


def leave(*arguments):
    call_command("raft", "leave", "--noinput", "--json", *arguments, stdout=(output := io.StringIO()))
    return json.loads(output.getvalue())


FIVE = THREE.with_server("d", Server("ws://d:1"), voter=True).with_server("e", Server("ws://e:1"), voter=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("b", "reason"),
    [
        ({"later": [NO_OP_PAYLOAD, WRITE, WRITE]}, "it lacks 2 writes that b has"),
        ({"later": [WRITE, NO_OP_PAYLOAD], "compacted_to": 3}, "it lacks 1 write that b has"),
        ({"cluster_id": "d" * 32}, "b now belongs to another cluster"),
        ({"cluster_id": ""}, "b, c may have acknowledged writes"),
        ({"problems": [Problem(ProblemCode.REPAIRING, "does not vote")]}, "b, c may have acknowledged writes"),
        ({"configuration_index": 3, "configuration": configuration_as_data(FIVE)}, "c, d, e may have acknowledged"),
        (None, "b, c may have acknowledged writes that it lacks; b does not answer"),
    ],
)
def test_a_database_that_may_lack_writes_is_handed_back_only_by_force(member, tmp_path, b, reason):
    if b:
        member("b", **b)
    with pytest.raises(CommandError, match=f"{reason}.* Nothing was changed"):
        leave()
    assert (tmp_path / "a").exists()
    assert inspect_database("default").applied_index == 2
    assert reason in "; ".join(leave("--force")["behind"])
    assert inspect_database("default").applied_index == 0


@pytest.mark.slow
@pytest.mark.parametrize("was_interrupted", [False, True])
def test_one_other_member_of_three_is_enough_and_an_election_is_not_a_write(member, was_interrupted):
    if was_interrupted:
        move_directory(load_settings(), "noon")
    with pytest.raises(CommandError, match="b, c may have acknowledged"):
        leave()
    member("b", [NO_OP_PAYLOAD])
    assert leave()["behind"] == []
    assert inspect_database("default").applied_index == 0


@pytest.mark.slow
def test_a_database_that_has_diverged_is_handed_back_only_by_force(member):
    member("b")
    with connection.applying():
        write_diverged(connection, "a row is missing")
    with pytest.raises(CommandError, match=r"it has diverged.*a row is missing.* Nothing was changed"):
        leave()
    assert leave("--force")["done"]


@pytest.mark.slow
def test_a_database_that_was_not_rebuilt_yet_is_not_handed_back(member, tmp_path):
    member("b", [WRITE])
    empty_database(load_settings(), "noon")
    with pytest.raises(CommandError, match=r"it is empty\. Nothing was changed"):
        leave()
    assert (tmp_path / "a").exists()
