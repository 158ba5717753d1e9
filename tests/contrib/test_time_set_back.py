"""`raft time --set-back` moves the dates of batteries along, so nothing lasts longer for it."""

import datetime
from unittest import mock

import pytest
from django.core.management import CommandError

from raftlog.contrib.cache.commands import time_set_back as set_cache_back
from raftlog.contrib.cache.commands import write
from raftlog.contrib.cache.models import Entry, Size
from raftlog.contrib.queue.commands import claim
from raftlog.contrib.queue.commands import time_set_back as set_queue_back
from raftlog.contrib.queue.models import QueuedTask
from raftlog.contrib.schedule.commands import see
from raftlog.contrib.schedule.commands import time_set_back as set_schedule_back
from raftlog.contrib.schedule.models import JobState, Run
from raftlog.exceptions import OutcomeUnknown
from raftlog.management.raft.time import propose_to_apps
from raftlog.state_machine.registry import registry
from tests.contrib.queue_node import queue_node
from tests.contrib.test_queue import note

SECOND = 1_000_000
DECADE = 10 * 366 * 86_400


@pytest.fixture
def node(tmp_path, django_db_blocker):
    with django_db_blocker.unblock(), queue_node(tmp_path, Entry, Size, JobState, Run) as made:
        yield made


def test_only_the_newest_version_of_a_command_moves_the_dates(monkeypatch):
    versions = {1: mock.Mock(), 2: mock.Mock()}
    monkeypatch.setattr(registry, "known", lambda: [("shop.time_set_back", version) for version in versions])
    monkeypatch.setattr("raftlog.client.command.find_command", lambda name, version: versions[version])
    propose_to_apps(before=2, by=1)
    assert [each.propose.call_count for each in versions.values()] == [0, 1]


def test_cached_values_and_claims_keep_their_remaining_time(node):
    node.ahead = DECADE
    write.propose(location="c", changes=[["set", "k", 1, 60 * SECOND]], max_entries=9, cull_frequency=1)
    see.propose(jobs=["nightly"])
    note.enqueue("claimed")
    [claimed] = claim.propose(worker="w", queues=[], count=1)
    note.enqueue("waits")
    before, node.ahead = node.log_time, 0.0

    assert propose_to_apps(before=before, by=DECADE * SECOND) == [
        "raftlog_cache.time_set_back",
        "raftlog_queue.time_set_back",
        "raftlog_schedule.time_set_back",
    ]

    now = node.log_time
    assert now + 50 * SECOND < Entry.objects.get().expires_at <= now + 60 * SECOND
    moment = datetime.datetime.fromtimestamp(now / SECOND, datetime.UTC)
    assert JobState.objects.get().last_due <= moment
    until = QueuedTask.objects.get(pk=claimed).claimed_until
    assert datetime.timedelta(seconds=50) < until - moment <= datetime.timedelta(seconds=60)
    assert len(claim.propose(worker="w", queues=[], count=9)) == 1  # the other is due


def test_nothing_moves_where_log_time_was_not_set_back(node):
    """The leader was deposed before it committed the entry that sets log time back."""
    write.propose(location="c", changes=[["set", "k", 1, 60 * SECOND]], max_entries=9, cull_frequency=1)
    expires_at = Entry.objects.get().expires_at
    for command in (set_cache_back, set_queue_back, set_schedule_back):
        command.propose(before=node.log_time - SECOND, by=DECADE * SECOND)
    assert Entry.objects.get().expires_at == expires_at


@pytest.mark.parametrize(
    ("error", "advice"),
    [(ValueError("no"), "Propose it again"), (OutcomeUnknown("late", "s:1"), "Only if it was not applied, propose it")],
)
def test_a_command_that_fails_is_named_with_the_numbers_to_go_on(monkeypatch, error, advice):
    """A second `--set-back` is refused, and a second proposal moves the dates twice."""
    command = mock.Mock(**{"propose.side_effect": error})
    monkeypatch.setattr(registry, "known", lambda: [("shop.time_set_back", 1)])
    monkeypatch.setattr("raftlog.client.command.find_command", lambda name, version: command)
    with pytest.raises(CommandError, match=f"{advice}.* with before=2 and by=1"):
        propose_to_apps(before=2, by=1)
