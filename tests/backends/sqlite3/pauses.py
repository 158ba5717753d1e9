"""Waits until a transaction is paused, and writes beside it."""

from math import inf

from raftlog.backends.sqlite3.locks.watchdog import watchdog
from raftlog.backends.transaction import State
from raftlog.client.effects import Effects
from tests.waiting import wait_until


def be_paused(host, *, is_slow=False):
    """Let one of the limits pass now, and wait for the watchdog."""
    local = host.connection.local_transaction
    limit = local.hold_watch._limit
    setattr(limit, "_ends_at" if is_slow else "_used_at", -inf)
    watchdog.watch(local.write_lock, 0.0, limit.check)
    wait_until(lambda: local.state is State.PAUSED)


def elsewhere(host, sql):
    with Effects() as effects:
        effects.outer = None  # another process
        host.run(sql)
