"""Raw connections that the process keeps open while Django has no use for them.

Django closes its connection after each request. To open one takes longer than to write a row. SQLite reads the whole
schema, raftlog reads the shapes of tables, and each table needs new TEMP triggers. So Django's close() leaves the raw
connection here, and the next connection of any thread goes on with it.

That is as if Django had never closed it (CONN_MAX_AGE = None). So a changed schema, a replaced file and a fork are
noticed as between two requests on one connection.
"""

from __future__ import annotations

import atexit
from typing import Final

from raftlog.backends.sqlite3.connection_lock import gate
from raftlog.backends.sqlite3.transaction import Transaction

MAX_KEPT: Final = 16  # for all databases together

# Idle connections with their settings, the newest last. Changes: with the gate held, or in a child with one thread.
_kept: list[tuple[object, Transaction]] = []


def keep(settings: object, transaction: Transaction) -> None:
    """The caller has no use for the connection any more. If there are too many, the oldest one is closed."""
    with gate:
        _kept.append((settings, transaction))
    close_all(but=MAX_KEPT)


def take(settings: object) -> Transaction | None:
    """A connection that was opened with the same settings, now for the caller alone; None: there is none."""
    with gate:
        for place in reversed(range(len(_kept))):
            if _kept[place][0] == settings:
                return _kept.pop(place)[1]
    return None


@atexit.register
def close_all(but: int = 0) -> None:
    """Close all but the newest ones. The last connection to a database empties its write-ahead log as it closes."""
    with gate:
        surplus = [_kept.pop(0) for _ in range(len(_kept) - but)]
    for _, transaction in surplus:
        transaction.close()


def forked() -> None:
    """Forget the connections in a forked child, which has closed its copies of them."""
    _kept.clear()
