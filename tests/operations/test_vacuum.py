"""A member is vacuumed only after it has applied the deletions that came before. Statuses stand in for its node."""

import pytest

from raftlog.conf import load_settings
from raftlog.operations import vacuum
from raftlog.operations.status.report import MemberStatus, NodeStatus
from raftlog.operations.status.sections import VacuumStatus

LEADER = NodeStatus(node_id="a", leader_id="a", commit_index=10, members={"b": MemberStatus(address="ws://b:1")})
OVER = VacuumStatus(is_over=True, bytes_before=2, bytes=1)


class Follower:
    """Applies `step` more entries before each status."""

    def __init__(self, step):
        self.step = step
        self.applied = 5
        self.vacuumed_at = None

    def fetch_status(self, settings, address, timeout):
        self.applied += self.step
        return NodeStatus(commit_index=10, last_applied=self.applied, vacuum=OVER if self.vacuumed_at else None)

    def send(self, settings, request, target, timeout):
        self.vacuumed_at = self.applied


@pytest.fixture
def vacuum_of(monkeypatch):
    def vacuum_of(follower):
        monkeypatch.setattr(vacuum, "fetch_status", follower.fetch_status)
        monkeypatch.setattr(vacuum, "send", follower.send)
        return vacuum.vacuum_members(load_settings({"NODE_ID": "a"}), LEADER, ["b"], lambda *progress: None)["b"]

    monkeypatch.setattr(vacuum, "POLL_INTERVAL", 0.0)
    return vacuum_of


def test_a_member_that_is_behind_catches_up_first(vacuum_of):
    follower = Follower(step=1)
    assert vacuum_of(follower)["error"] == ""
    assert follower.vacuumed_at == 10


def test_a_member_that_does_not_catch_up_is_not_reported_as_vacuumed(vacuum_of, monkeypatch):
    monkeypatch.setattr(vacuum, "TIMEOUT", 0.0)
    follower = Follower(step=0)
    assert "has not applied entry 10" in vacuum_of(follower)["error"]
    assert follower.vacuumed_at is None
