"""The thread that watches the deadlines of the host's write lock."""

from raftlog.backends.sqlite3.locks.watchdog import Watchdog
from raftlog.backends.sqlite3.locks.write_lock import WriteLock
from tests.waiting import wait_until


def test_the_watchdog_is_woken_for_an_earlier_deadline_than_it_waits_for(tmp_path):
    watchdog = Watchdog()
    write_locks = [WriteLock(str(tmp_path / "db"), in_memory=False) for _ in range(3)]
    heard = []
    watchdog.watch(write_locks[0], 600.0, lambda: heard.append("late"))
    wait_until(lambda: watchdog._wakes_at < float("inf"))
    watchdog.watch(write_locks[1], 0.01, lambda: heard.append("early"))
    watchdog.watch(write_locks[2], 0.01, lambda: heard.append("forgotten"))
    watchdog.forget(write_locks[2])
    wait_until(lambda: heard == ["early"])
