"""When leadership moves because commits fail, and where to (rule: primary health)."""

import itertools
from unittest.mock import Mock

import pytest

from raftlog.backends.postgresql.primary.requests import ReportCommitFailure
from raftlog.backends.postgresql.primary.review import MoveBackoff, PrimaryReview, Survey, _hand_over
from raftlog.backends.postgresql.primary.supervisor import FailingServers
from raftlog.raft.server.node_request import answer_locally

pytestmark = pytest.mark.postgresql


def moves_during(seconds, backoff=None, start=0):
    """Return the times of the moves for a fault that each new primary has after five seconds, and the last back-off."""
    backoff, times = backoff or MoveBackoff(), []
    for now in range(start, start + seconds):
        if now >= max(backoff.allowed_at, backoff.moved_at + 5):
            backoff = backoff.after_move(now)
            times.append(now)
    return times, backoff


def test_a_fault_that_follows_the_primary_moves_it_ever_less_often():
    times, _ = moves_during(4000)
    assert [later - earlier for earlier, later in itertools.pairwise(times)] == [5, 60, 120, 240, 480, 900, 900, 900]


def test_separate_faults_never_wait():
    backoff = MoveBackoff()
    for now in range(0, 1000, 61):
        assert now >= backoff.allowed_at
        backoff = backoff.after_move(now)


def test_a_series_is_forgotten_once_the_primary_has_stayed():
    _, backoff = moves_during(500)
    start = round(backoff.allowed_at) + 61
    assert moves_during(30, backoff, start)[0] == [start, start + 5]


@pytest.mark.parametrize(
    ("is_primary", "server", "is_reviewed"), [(True, "a", True), (True, "b", False), (False, "b", True)]
)
def test_a_late_report_about_the_previous_primary_starts_no_survey(is_primary, server, is_reviewed):
    """A leader that has not become the primary may be unable to, so any report concerns it."""
    service = Mock()
    service.state.raft.node_id = "a"
    review = PrimaryReview(service, Mock(is_primary=is_primary), Mock())
    review.wake = Mock()
    answer_locally(review.handlers(), ReportCommitFailure(server))
    assert review.wake.called == is_reviewed


def survey_of(**committers):
    """`committers` maps each server to the voters that can commit on it. Voter e does not answer."""
    errors = {
        server: {voter: "" if voter in voters else "refused" for voter in "abcd"}
        for server, voters in committers.items()
    }
    return Survey("abcde", errors)


def test_a_server_needs_a_majority_of_all_voters():
    survey = survey_of(a="ab", b="abc")
    assert [server for server in "abc" if survey.can_serve(server)] == ["b"]
    assert survey.describe_failure("a") == "c and d and e cannot commit on its database server: refused"


@pytest.mark.parametrize(("eligible", "successor"), [("bcd", "c"), ("bd", "b"), ("d", "")])
def test_the_successor_is_the_eligible_voter_on_whose_server_the_most_can_commit(eligible, successor):
    raft = Mock(leadership=Mock(transfer_to=""))
    raft.best_successor = lambda now, among: next((each for each in among if each in eligible), "")
    assert _hand_over(raft, 0.0, survey_of(a="a", b="abc", c="abcd", d="cd"), "why") == successor
    assert raft.transfer_leadership.called == bool(successor)


def test_a_failing_server_counts_for_its_epoch_and_makes_only_its_own_host_ineligible():
    state = Mock()
    failing = FailingServers("a", state)
    failing.record("b", "refused", epoch=7)
    assert [failing.has_failed(Mock(node_id="b", epoch=epoch)) for epoch in (7, 8)] == [True, False]
    state.prefer_other_leader.assert_not_called()
    for reason in ("refused", ""):
        failing.record("a", reason)
        assert failing.reason_of("a") == reason
        state.prefer_other_leader.assert_called_with("commits_fail", reason)
