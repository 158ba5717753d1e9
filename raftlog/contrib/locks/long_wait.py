"""Tells the user of `raft lock` who holds the lock, because a holder that has crashed keeps it for its whole ttl."""

import shlex
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from django.db import Error as DatabaseError
from django.db import connections

from raftlog.contrib.locks.tables import claims_of
from raftlog.exceptions import RaftlogError

REPORT_AFTER: Final = 5.0  # seconds


@contextmanager
def report_long_wait(name: str, say: Callable[[str], None]) -> Iterator[None]:
    """Name the holder once if the block takes long. A thread does so, because a migration blocks the lock request."""
    has_ended = threading.Event()

    def report() -> None:
        while not has_ended.wait(REPORT_AFTER):
            if (text := _describe_holder(name)) and not has_ended.is_set():
                say(text)
                return

    threading.Thread(target=report, name="raftlog-lock-wait", daemon=True).start()
    try:
        yield
    finally:
        has_ended.set()


def _describe_holder(name: str) -> str:
    """Return a message that names the lock's holder and says what to do, or "" if this host knows of no holder."""
    holder = None
    with suppress(DatabaseError, RaftlogError):
        holder = next((claim for claim in claims_of(name, 1) if claim.token), None)
    connections.close_all()
    if holder is None:
        return ""
    return (
        f"waiting for {name!r}, which {holder.label} has held since {holder.since.isoformat(timespec='seconds')}. "
        f"If that process has crashed, wait up to {holder.ttl / 1e6:.0f} s for the lock to expire, or run "
        f"`manage.py raft locks --release {shlex.quote(name)} --token {holder.token}`"
    )
