"""While a process is a node, the project's handlers get raftlog's records on threads of their own."""

import contextvars
import logging
import os
import threading
import weakref

import pytest
from django.db import connections

from raftlog.utils import log_queues
from raftlog.utils.log_queues import handlers_in_background
from tests.waiting import wait_until

logger = logging.getLogger("raftlog.node")


class Collector(logging.Handler):
    """Hangs in emit() unless it `is_up`."""

    def __init__(self):
        super().__init__()
        self.records, self.threads = [], []
        self.is_up, self.has_begun = threading.Event(), threading.Event()
        self.is_up.set()

    def emit(self, record):
        self.has_begun.set()
        assert self.is_up.wait(60)
        self.records.append(record)
        self.threads.append(threading.current_thread())

    @property
    def messages(self):
        return [record.getMessage() for record in self.records]


@pytest.fixture
def add_collector(monkeypatch):
    """Returns a function that adds a Collector to the root logger."""
    monkeypatch.setattr(log_queues, "_queues", log_queues._Queues())  # another test's node may still be running
    monkeypatch.setattr(logging.root, "handlers", [])
    monkeypatch.setattr(logger, "filters", [])
    added = []

    def add():
        added.append(Collector())
        logging.root.addHandler(added[-1])
        return added[-1]

    yield add
    for each in added:
        each.is_up.set()


@pytest.mark.parametrize("name", ["raftlog.node", "daphne.server", "asyncio"])
def test_a_handler_that_hangs_delays_neither_the_node_nor_another_handler(add_collector, name):
    hanging, working = add_collector(), add_collector()
    hanging.is_up.clear()
    with handlers_in_background():
        logging.getLogger(name).error("first")
        logging.getLogger(name).error("second")
        wait_until(lambda: working.messages == ["first", "second"])
        assert hanging.messages == []
        hanging.is_up.set()
    assert hanging.messages == ["first", "second"]


def test_the_projects_own_records_and_those_after_the_node_are_handled_at_once(add_collector):
    collector = add_collector()
    with handlers_in_background():
        logging.getLogger("shop").error("sold")
    logger.error("later")
    assert collector.threads == [threading.current_thread()] * 2
    assert collector.filters == []


def test_a_transaction_does_not_wait_for_a_busy_handler(add_collector, monkeypatch):
    """The handler may be waiting for that transaction's write lock."""
    monkeypatch.setattr(connections["default"], "in_atomic_block", True)  # undoing it on the proxy would delete it
    collector = add_collector()
    with handlers_in_background():
        logging.getLogger("shop").error("idle")
        assert collector.threads == [threading.current_thread()]
        collector.is_up.clear()
        collector.has_begun.clear()
        logger.error("a command failed")
        assert collector.has_begun.wait(60)
        logging.getLogger("shop").error("busy")
        collector.is_up.set()
    assert collector.messages == ["idle", "a command failed", "busy"]
    assert collector.threads[2] is not threading.current_thread()


def test_a_handler_that_is_added_later_has_a_queue_too(add_collector):
    with handlers_in_background():
        collector = add_collector()
        logger.error("first")
    assert collector.messages == ["first"]
    assert collector.threads != [threading.current_thread()]


def test_a_record_keeps_its_exception_and_what_a_filter_has_read_from_the_context(add_collector):
    collector, request_id = add_collector(), contextvars.ContextVar("request_id", default="none")
    collector.addFilter(lambda record: vars(record).update(request_id=request_id.get()) or True)
    request_id.set("17")
    with handlers_in_background():
        logger.error("%s failed", "sell", exc_info=KeyError("price"))
    [record] = collector.records
    assert (record.request_id, record.msg, record.exc_info[0]) == ("17", "%s failed", KeyError)


def test_a_full_queue_keeps_the_last_records_and_says_how_many_it_has_dropped(add_collector, monkeypatch):
    monkeypatch.setattr(log_queues, "MAX_RECORDS", 3)
    collector = add_collector()
    collector.is_up.clear()
    with handlers_in_background():
        logger.error("0")
        assert collector.has_begun.wait(60)
        for number in range(1, 10):
            logger.error("%d", number)
        collector.is_up.set()
        wait_until(lambda: "9" in collector.messages)
    first, notice, *last = collector.messages
    assert (first, last) == ("0", ["7", "8", "9"])
    assert notice.startswith("6 log records were dropped")


def test_waiting_records_keep_no_variable_alive_and_have_a_total_size(add_collector, monkeypatch):
    monkeypatch.setattr(log_queues, "MAX_BYTES", 100_000)
    collector = add_collector()
    collector.is_up.clear()
    monkeypatch.setattr(logging.root, "handlers", [collector])  # pytest's handlers keep their records

    def fail():
        variable = set()
        try:
            variable.pop()
        except KeyError:
            logger.exception("x" * 20_000)
        return weakref.ref(variable)

    with handlers_in_background():
        assert not any(fail()() is not None for _ in range(50))
        collector.is_up.set()
    assert len(collector.records) < 8


def test_a_handler_that_raises_gets_the_next_record(add_collector, monkeypatch):
    collector = add_collector()
    monkeypatch.setattr(logging, "raiseExceptions", False)
    collector.emit = lambda record, emit=collector.emit: emit(record) if record.msg == "second" else 1 // 0
    with handlers_in_background():
        logger.error("first")
        logger.error("second")
    assert collector.messages == ["second"]


def test_a_handler_that_hangs_does_not_keep_the_process_from_exiting(add_collector, monkeypatch):
    monkeypatch.setattr(log_queues, "FLUSH_TIMEOUT", 0.01)
    collector = add_collector()
    collector.is_up.clear()
    with handlers_in_background():
        logger.error("first")
        assert collector.has_begun.wait(60)
    assert collector.lock.acquire(blocking=False), "logging.shutdown() takes this lock"
    collector.lock.release()


def test_a_forked_child_handles_its_records_itself():
    collector = Collector()
    logger.addHandler(collector)
    try:
        with handlers_in_background():
            if not (pid := os.fork()):
                logger.error("in the child")
                os._exit(collector.messages != ["in the child"])
    finally:
        logger.removeHandler(collector)
    assert os.waitpid(pid, 0)[1] == 0
