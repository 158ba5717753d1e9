"""A component names the threads that have been at one step for too long."""

import threading

from raftlog.raft.server.component import Component
from tests.waiting import wait_until


def test_a_step_is_overdue_after_its_timeout_but_a_wait_never_is(monkeypatch):
    now, storage = [100.0], threading.Event()
    monkeypatch.setattr("raftlog.raft.server.threads.clock", type("Clock", (), {"monotonic": lambda: now[0]}))
    component = Component("a", print)

    def main(set_status):
        set_status("saving a piece")
        storage.wait()
        set_status("waiting for the next piece")
        component.stopping.wait()

    component.add_thread("archive", main, 20.0)
    component.start()
    (thread,) = component.threads
    wait_until(lambda: thread.doing == "saving a piece")
    now[0] += 20
    assert component.overdue() == []
    now[0] += 1
    (sentence,) = component.overdue()
    assert sentence.startswith("raftlog-a-archive has been saving a piece for 21 s, but should take at most 20 s")
    storage.set()
    wait_until(lambda: thread.doing.startswith("waiting"))
    now[0] += 10_000
    assert component.overdue() == []
    component.ask_to_stop()
    assert component.join(60) == []
