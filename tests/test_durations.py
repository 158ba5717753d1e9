"""Every duration of the public API and of the settings may be a timedelta."""

import re
from datetime import timedelta
from pathlib import Path

import pytest

import raftlog
from raftlog.conf import SettingsError, load_settings
from raftlog.exceptions import OutcomeUnknown
from raftlog.testing.django import RaftCluster
from tests.apply.conftest import project_database
from tests.apply.warehouse.commands import add_item

__all__ = ["project_database"]

MINUTE = timedelta(minutes=1)


def test_no_public_parameter_takes_only_a_number_of_seconds():
    snapshot = Path(__file__).with_name("api_snapshot.txt").read_text()
    only_numbers = re.findall(r"(\w+): float\b(?! \| (?:datetime\.)?timedelta)", snapshot)
    assert only_numbers == ["remaining"]  # of a lease, which is a result


def test_a_setting_in_seconds_takes_one():
    settings = load_settings({"PROPOSAL_TIMEOUT": MINUTE, "COMPACT_LOG_AGE": timedelta(days=2)})
    assert (settings.proposal_timeout, settings.compact_log_age) == (60, 172_800)
    with pytest.raises(SettingsError, match=r"'PROPOSAL_TIMEOUT'\] is 172800.0, outside"):
        load_settings({"PROPOSAL_TIMEOUT": timedelta(days=2)})
    with pytest.raises(SettingsError, match="must be int"):
        load_settings({"BACKUP_KEEP": MINUTE})


@pytest.mark.parametrize(
    "call",
    [
        lambda duration: raftlog.linearizable(timeout=duration),
        lambda duration: raftlog.max_staleness(duration),
        lambda duration: raftlog.max_staleness(MINUTE, timeout=duration),
        lambda duration: raftlog.command(time_limit=duration, name="test.never_declared")(lambda: None),
        lambda duration: add_item.using(timeout=duration).propose(name="tea"),
    ],
)
def test_the_limits_of_a_number_apply(call):
    with pytest.raises((ValueError, TypeError), match=r"is -60\.0; it must be above 0"):
        call(-MINUTE)


def test_commands_and_reads_take_one(project_database, raft_inline):
    add_item.using(timeout=MINUTE).propose(name="tea")
    with raftlog.max_staleness(MINUTE, timeout=MINUTE), pytest.raises(OutcomeUnknown):
        raftlog.outcome(idempotency_key="unused", timeout=timedelta(milliseconds=10))


@pytest.mark.parts
def test_locks_take_one(project_database, raft_inline):
    from raftlog.contrib.locks import lock, singleton

    with lock("report", ttl=MINUTE, timeout=MINUTE) as lease:
        assert lease.ttl == 60
    assert singleton.election("with a timedelta", ttl=MINUTE).ttl == 60


@pytest.mark.slow
@pytest.mark.parts
@pytest.mark.django_db(transaction=True)
def test_a_cluster_and_its_feed_take_one():
    from raftlog.contrib.feed import FeedProgress, changes

    with RaftCluster(timeout=MINUTE, election_timeout=timedelta(seconds=1)) as cluster:
        assert cluster.leader(timeout=MINUTE) in cluster.names
        cluster.assert_equal(timeout=MINUTE)
        assert list(changes(timeout=timedelta())) == []
        assert isinstance(next(changes(progress=timedelta(milliseconds=10))), FeedProgress)
