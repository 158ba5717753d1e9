"""An unforeseen error in an optional part is reported and retried, and the node continues (rule: optional parts)."""

import threading
from types import SimpleNamespace

import pytest

from benchmarks.log_only.state_machine import LogOnlyStateMachine
from raftlog import conf
from raftlog.node.node import Node
from raftlog.operations.node_context import PART_COMPONENTS
from raftlog.raft.server.component import Component
from tests.waiting import wait_until


class Job(Component):
    """Works when it is woken. Its thread and each hook raise `error` while their name is in `failing`."""

    def __init__(self, context, failing, error, is_critical):
        super().__init__("a", context.service.died)
        self.failing, self.error, self.is_critical = failing, error, is_critical
        self.attempts = 0
        self.may_work = threading.Semaphore(100)
        self.add_thread("job", self._main)

    def _fail(self, name):
        if name in self.failing:
            raise self.error

    def _main(self, set_status):
        set_status("waiting for work")
        while self.wait_for_work():
            set_status("working")
            self.attempts += 1
            self.may_work.acquire()
            self._fail("thread")
            set_status("waiting for work")

    def status(self):
        self._fail("status")
        return {"no_such_field": 1} if "fields" in self.failing else {}

    def on_event(self):
        self._fail("on_event")

    def log_must_keep_after(self):
        self._fail("log_must_keep_after")
        return 7

    def before_stop(self, timeout):
        self._fail("before_stop")

    def ask_to_stop(self):
        super().ask_to_stop()
        self._fail("ask_to_stop")

    def join(self, timeout):
        self._fail("join")
        return super().join(timeout)


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Starts a node that has a Job from an optional part, and returns both."""
    monkeypatch.setattr("raftlog.utils.job_failures.FIRST_PAUSE", 0.001)
    settings = conf.load_settings({"NODE_ID": "a", "MEMBERS": {"a": "ws://127.0.0.1:1"}, "DATA_DIR": str(tmp_path)})
    nodes = []

    def start(*failing, error=None, is_critical=False):
        def components(context):
            yield Job(context, set(failing), error or KeyError("unforeseen"), is_critical)

        monkeypatch.setattr(PART_COMPONENTS, "modules", lambda settings: [SimpleNamespace(components=components)])
        node = Node(settings, state_machine=LogOnlyStateMachine())
        node.start()
        nodes.append(node)
        wait_until(node.is_leader)
        return node, next(each for each in node.components if isinstance(each, Job))

    yield start
    nodes[-1].stop()


def failed_jobs(node):
    return [each.text for each in node.status().warnings if each.code == "job_failed"]


@pytest.mark.parametrize("error", [KeyError("unforeseen"), SystemExit("unforeseen")], ids=repr)
def test_a_thread_is_retried_and_reported_until_its_work_succeeds(start, caplog, error):
    node, job = start("thread", error=error)
    job.may_work = threading.Semaphore(3)
    job.wake()
    wait_until(lambda: job.attempts == 4)  # this attempt has begun, which is not a success yet
    [text] = failed_jobs(node)
    assert text.startswith(f"raftlog-a-job has failed and will be retried: {type(error).__name__}: ")
    [record] = [each for each in caplog.records if getattr(each, "raftlog_event", "") == "job_failed"]
    assert record.exc_info[1] is error
    job.failing.clear()
    job.may_work.release()
    wait_until(lambda: not failed_jobs(node))
    assert not node.failed.is_set()


def test_a_stop_does_not_wait_for_the_next_retry(start, monkeypatch):
    monkeypatch.setattr("raftlog.utils.job_failures.FIRST_PAUSE", 3600)
    node, job = start("thread")
    job.wake()
    wait_until(lambda: failed_jobs(node))
    job.ask_to_stop()
    assert job.join(60) == []


def test_a_critical_component_stops_the_node(start):
    node, job = start("thread", is_critical=True)
    job.wake()
    wait_until(node.failed.is_set)
    assert "raftlog-a-job died" in node.failure


def test_a_component_of_the_core_stops_the_node(start, monkeypatch):
    monkeypatch.setattr("raftlog.node.address_lookup.AddressLookup._main", lambda self, set_status: 1 / 0)
    monkeypatch.setattr(Node, "is_leader", lambda self: True)  # it may stop before it is elected
    node, _ = start()
    wait_until(node.failed.is_set)


@pytest.mark.parametrize("failing", ["status", "fields"])
def test_the_status_is_complete_without_the_part(start, failing):
    node, job = start(failing)
    assert node.status().role == "leader"
    assert [text.split()[0] for text in failed_jobs(node)] == ["Job.status()"]
    job.failing.clear()
    assert failed_jobs(node) == []


def test_the_event_thread_continues(start):
    node, _ = start("on_event")
    wait_until(lambda: failed_jobs(node))
    assert node._event_thread.is_alive()


def test_the_whole_log_is_kept_while_a_part_cannot_say_what_it_needs(start):
    node, job = start("log_must_keep_after")
    assert node._log_must_keep_after() == 0
    job.failing.clear()
    assert node._log_must_keep_after() == 7


@pytest.mark.parametrize("hook", ["before_stop", "ask_to_stop", "join"])
def test_a_stop_still_releases_the_data_directory(start, hook):
    node, _ = start(hook)
    node.stop()
    start()
