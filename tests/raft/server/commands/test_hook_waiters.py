"""The worker's message and the caller's question meet in either order."""

from raftlog.raft.server.commands import hook_waiters
from raftlog.raft.server.commands.hook_waiters import HookWaiters


def test_a_caller_is_told_once_and_only_of_its_own_call():
    waiters, told = HookWaiters(), []
    waiters.add(b"a", lambda: told.append("a"))
    waiters.release(b"b")
    assert told == []
    waiters.add(b"b", lambda: told.append("b"))
    waiters.release(b"a")
    waiters.release(b"a")
    assert told == ["b", "a"]


def test_the_oldest_call_is_forgotten(monkeypatch):
    monkeypatch.setattr(hook_waiters, "MAX_CALLS", 1)
    waiters, told = HookWaiters(), []
    waiters.add(b"a", lambda: told.append("a"))
    waiters.add(b"b", lambda: told.append("b"))
    waiters.release(b"b")
    waiters.release(b"a")
    assert told == ["b"]
