"""On PostgreSQL, `raft transfer` and `raft drain` wait until the primary has moved too."""

from unittest.mock import Mock

import pytest
from django.core.management.base import CommandError

from raftlog.management.raft import drain, transfer
from raftlog.operations.status.report import NodeStatus
from raftlog.operations.status.sections import PrimaryStatus


def primary(node_id):
    return node_id and PrimaryStatus(node_id=node_id, epoch=5)


class ScriptedCluster:
    """Node a leads until the first refresh(), and then b. Each refresh() reports the next of `primaries`."""

    def __init__(self, primaries):
        self.leader_id, self.primaries = "a", primaries

    def hand_over(self, to):
        return to

    def refresh(self):
        self.leader_id, self.status = "b", NodeStatus(current_term=2, primary=primary(self.primaries.pop(0)))


@pytest.mark.parametrize("primaries", [[None], ["a", "a", "b"]])
def test_a_transfer_waits_for_the_primary_if_there_is_one(primaries, monkeypatch):
    cluster = ScriptedCluster(list(primaries))
    monkeypatch.setattr(transfer, "Cluster", lambda settings: cluster)
    transfer.run({"node_id": "b", "timeout": 30}, Mock())
    assert cluster.primaries == []


def test_a_transfer_that_times_out_names_the_primary(monkeypatch):
    monkeypatch.setattr(transfer, "Cluster", lambda settings: ScriptedCluster(["a"] * 100))
    with pytest.raises(CommandError, match=r"b leads, but a is still the primary after 0\.5 s"):
        transfer.run({"node_id": "b", "timeout": 0.5}, Mock())


@pytest.mark.parametrize(
    ("leader", "primary_id", "force", "waits"),
    [
        ("b", None, False, False),
        ("b", "b", False, False),
        ("b", "a", False, True),
        ("", "a", False, True),
        ("b", "a", True, True),
        ("a", "a", True, False),  # no other host could take over
        ("", "a", True, False),
    ],
)
def test_draining_waits_while_this_host_is_the_primary(leader, primary_id, force, waits, monkeypatch):
    status = {"role": "leader" if leader == "a" else "follower", "leader_id": leader, "primary": primary(primary_id)}
    monkeypatch.setattr(drain, "send", Mock())
    monkeypatch.setattr(drain, "fetch_status", Mock(return_value=NodeStatus(**status)))
    reason = drain._why_still_leading(Mock(node_id="a"), may_lead=force)
    assert reason.startswith("a is still the primary") if waits else not reason
