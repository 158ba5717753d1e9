"""Operators' verbs of the task queue, and tasks that are enqueued by a description."""

import datetime
import io
import json
import uuid
from unittest.mock import Mock

import pytest
from django.core.management import CommandError, call_command
from django.db import OperationalError
from django.utils import timezone

from raftlog.contrib.queue import Worker, commands, reports, task, worker
from raftlog.contrib.queue.models import QueuedTask
from raftlog.contrib.queue.tasks import enqueue_described
from raftlog.state_machine.context import CommandContext
from tests.contrib.test_queue import node, note  # noqa: F401  (node: a fixture)


def raft(*arguments):
    output = io.StringIO()
    call_command("raft", *arguments, stdout=output)
    return output.getvalue()


def test_raft_queue_shows_retries_and_purges_tasks(node, monkeypatch):  # noqa: F811
    monkeypatch.setattr(reports, "PURGED_AT_ONCE", 1)
    for name in ("a", "b"):
        note.using(max_attempts=1, queue="mail").enqueue(name, fail_until=1)
    note.using(run_after=timezone.now() + datetime.timedelta(hours=1)).enqueue("later")
    assert json.loads(raft("worker", "--burst", "--queues", "mail", "--json"))["failed"] == 2
    shown = json.loads(raft("queue", "--json"))
    by_name = {row["queue"]: row for row in shown["queues"]}
    assert (by_name["mail"]["failed"], by_name["default"]["later"], by_name["default"]["oldest"]) == (2, 1, None)
    assert {letter["error"] for letter in shown["dead_letters"]} == {"ValueError: not a yet", "ValueError: not b yet"}
    dead = shown["dead_letters"][0]["id"]
    assert dead in raft("queue")
    assert "1 will be tried again" in raft("queue", "retry", dead)
    assert QueuedTask.objects.get(pk=dead).attempts == 0
    with pytest.raises(CommandError, match="only 0 of 1 are FAILED"):
        raft("queue", "retry", str(uuid.uuid4()))
    with pytest.raises(CommandError, match="no id of a task"):
        raft("queue", "retry", "nonsense")
    asked = []
    monkeypatch.setattr("builtins.input", lambda question: asked.append(question) or "no")
    with pytest.raises(CommandError, match="nothing was changed"):
        raft("queue", "purge")
    assert "Remove 1 FAILED tasks?" in asked[0]
    assert json.loads(raft("queue", "purge", "--queue", "mail", "--noinput", "--json")) == {"purged": 1}
    assert QueuedTask.objects.count() == 2
    assert json.loads(raft("queue", "purge", "--state", "READY", "--noinput", "--json")) == {"purged": 2}


def test_dead_letters_of_other_queues_do_not_use_up_the_limit(node):  # noqa: F811
    for queue in ("mail", "pictures"):
        note.using(max_attempts=1, queue=queue).enqueue(queue, fail_until=1)
    raft("worker", "--burst")
    for queue in ("mail", "pictures"):
        shown = json.loads(raft("queue", "--queue", queue, "--limit", "1", "--json"))
        assert [letter["queue"] for letter in shown["dead_letters"]] == [queue]


@task(max_attempts=1)
def fail_with_odd_text():
    raise ValueError("no file \udcff\0")


def test_an_error_that_is_no_unicode_is_recorded_and_ends_no_worker(node):  # noqa: F811
    fail_with_odd_text.enqueue()
    assert Worker(burst=True).run().failed == 1
    assert QueuedTask.objects.get().error.endswith("ValueError: no file \\udcff\\x00\n")


def test_errors_name_the_wrong_option_of_a_worker():
    with pytest.raises(CommandError, match="--threads is 0"):
        raft("worker", "--threads", "0")
    with pytest.raises(ValueError, match="threads is 0"):
        Worker(threads=0)


@pytest.mark.parametrize(
    ("changed", "says"),
    [
        ({"max_attempts": 1001}, "max_attempts is 1001, outside 1 to 1000"),
        ({"max_attempts": "3"}, "max_attempts must be a whole number, not '3'"),
        ({"priority": 40_000}, "priority is 40000, outside -100 to 100"),
        ({"queue": "q" * 65}, "queue is 'q+'; use 1 to 64 characters"),
        ({"name": ""}, "name is ''; use 1 to 200 characters"),
        ({"arguments": [1]}, r"arguments must be .*, not \[1\]"),
        ({"arguments": {"args": [{1}], "kwargs": {}}}, "argument 0 is no JSON"),
        ({"colour": "red"}, "not colour"),
    ],
)
def test_errors_name_the_wrong_field_of_a_described_task(changed, says):
    """The command checks it, because SQLite's columns accept values that PostgreSQL's refuse."""
    described = note.describe("x") | changed
    with pytest.raises((TypeError, ValueError), match=says):
        enqueue_described(CommandContext(index=5, term=1, log_time=1_700_000_000_000_000), described)


def test_a_described_task_without_a_name_is_refused():
    with pytest.raises(TypeError, match="lacks name, arguments"):
        enqueue_described(CommandContext(index=5, term=1, log_time=1_700_000_000_000_000), {})


def test_a_purge_that_fails_says_that_tasks_may_have_changed(node, monkeypatch):  # noqa: F811
    def purge_and_fail(rows):
        rows.delete()
        raise OperationalError("no leader")

    note.enqueue("a")
    monkeypatch.setattr(reports, "purge", purge_and_fail)
    with pytest.raises(CommandError, match="some tasks may have been changed: no leader"):
        raft("queue", "purge", "--state", "READY", "--noinput")


@pytest.fixture
def no_repeats(monkeypatch):
    """A worker pauses before it repeats a proposal. Here that ends it with an error."""
    monkeypatch.setattr(
        worker, "clock", Mock(wraps=worker.clock, sleep=Mock(side_effect=AssertionError("a proposal is repeated")))
    )


@pytest.mark.usefixtures("node", "no_repeats")
def test_outcomes_are_cut_into_entries_by_their_bytes():
    recorder = Worker()
    recorder._outcomes = [[uuid.uuid4().hex, 1, None, "builtins.ValueError", "語" * 8_000] for _ in range(50)]
    recorder._no_more_outcomes = True
    assert commands.complete.propose(outcomes=recorder._take_outcomes())


@pytest.mark.usefixtures("node", "no_repeats")
def test_a_low_limit_for_the_commands_of_the_project_does_not_stop_a_worker(settings):
    note.enqueue("x" * 2_000)
    settings.RAFTLOG = {"MAX_COMMAND_BYTES": 1024}
    assert Worker(burst=True).run().completed == 1
    claims = [[uuid.uuid4().hex, 1] for _ in range(worker.MAX_BATCH)]
    assert not any(commands.renew.propose(claims=claims))
    assert commands.release.propose(claims=claims) == 0


@pytest.mark.usefixtures("no_repeats")
def test_a_worker_does_not_repeat_what_is_too_large_for_its_node(node, caplog):  # noqa: F811
    note.enqueue("a")
    node.refuse = lambda payloads: "PayloadTooLarge" if b"raftlog_queue.complete" in payloads[0] else ""
    assert Worker(burst=True).run().lost == 1
    assert "raftlog_queue.complete is given up" in caplog.text
