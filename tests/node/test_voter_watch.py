"""A node says once that a voter is away, and once that it is back."""

from types import SimpleNamespace

import pytest

from raftlog.node.voter_watch import AWAY_AFTER, VoterWatch

VOTERS = {"a", "b", "c"}


@pytest.fixture
def watch():
    return VoterWatch(SimpleNamespace(state=SimpleNamespace(raft=SimpleNamespace(node_id="a")), died=None))


def test_an_absence_and_a_return_are_each_one_warning(watch, caplog):
    for now in (0, AWAY_AFTER - 1, AWAY_AFTER, 10 * AWAY_AFTER):
        watch.check(VOTERS, {"c"}, now)
    for now in (11 * AWAY_AFTER, 12 * AWAY_AFTER):
        watch.check(VOTERS, set(), now)
    assert [(each.levelname, each.getMessage().partition(". See")[0]) for each in caplog.records] == [
        ("WARNING", "the voter c has been away for 30 s. This node reaches 2 of 3 voters, so no other may fail"),
        ("WARNING", "the voter c is back. This node reaches 3 of 3 voters, so 1 more may fail"),
    ]


def test_a_rolling_restart_is_not_reported(watch, caplog):
    for step, missing in enumerate([{"b"}, {"b"}, {"c"}, {"c"}, {"b"}, set()]):
        watch.check(VOTERS, missing, step * AWAY_AFTER * 0.9)
    assert caplog.records == []


def test_a_lost_majority_is_named_and_a_removed_voter_is_not_back(watch, caplog):
    for now in (0, AWAY_AFTER):
        watch.check(VOTERS, {"b", "c"}, now)
    assert ["not a majority" in each for each in caplog.messages] == [True, True]
    watch.check({"a"}, set(), 2 * AWAY_AFTER)
    assert len(caplog.records) == 2
