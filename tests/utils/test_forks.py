"""Before a fork, parts of the process pause in order. After it, the same parts continue."""

from raftlog.utils import forks
from raftlog.utils.forks import DATABASE, NODE, TRANSACTIONS, Pause


def test_a_part_that_is_loaded_during_a_fork_is_not_ended_and_the_others_are(monkeypatch):
    """To end a part that never began would fail. The transactions would stay paused, and writers would hang."""
    calls = []

    def pause(name):
        return Pause(lambda: calls.append(f"begin {name}"), lambda: calls.append(f"end {name}"))

    monkeypatch.setattr(forks, "pauses", {TRANSACTIONS: pause("transactions"), DATABASE: pause("database")})
    forks._before_fork()
    forks.pauses[NODE] = pause("node")
    forks._after_fork()
    assert calls == ["begin transactions", "begin database", "end database", "end transactions"]
    calls.clear()
    forks._before_fork()
    forks._after_fork()
    assert calls[:3] == ["begin transactions", "begin node", "begin database"]
    assert calls[3:] == ["end database", "end node", "end transactions"]
