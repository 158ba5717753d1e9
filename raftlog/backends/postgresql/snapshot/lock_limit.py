"""Estimates whether this host's server has room for the locks that restoring its database takes.

A restore is one transaction, which locks nearly every object that it creates, and each table that it replaces.
"""

import math
from typing import Final, NamedTuple

from raftlog.backends.postgresql.connecting.side import connected
from raftlog.sql.files import load_sql

MAX_SHARE: Final = 0.8  # of the server's locks. The rest is for other sessions, and for the next migrations
HEADROOM: Final = 2  # the recommended value lets the database grow by this factor
# PostgreSQL reserves memory for two holders of each lock, and a tenth more. A lock of a restore has only one holder, so
# that many more fit than the settings promise. This is known to hold only up to PostgreSQL 18.
SPARE_MEMORY: Final = 1.4
_SQL: Final = load_sql(__name__)


class LockUsage(NamedTuple):
    needed: int  # by a restore
    per_transaction: int  # max_locks_per_transaction
    transactions: int  # the server's processes and prepared transactions, which share their room for locks
    server_version: int

    @property
    def available(self) -> int:
        promised = self.per_transaction * self.transactions
        return round(promised * SPARE_MEMORY) if self.server_version < 190_000 else promised

    @property
    def is_near_limit(self) -> bool:
        return self.needed > MAX_SHARE * self.available

    @property
    def recommended(self) -> int:
        """The value to recommend for max_locks_per_transaction."""
        return math.ceil(HEADROOM * self.per_transaction * self.needed / (MAX_SHARE * self.available))

    def describe(self) -> str:
        text = f"a restore takes about {self.needed:,} locks, and the server has room for {self.available:,}"
        if self.is_near_limit:
            text += f". Raise max_locks_per_transaction from {self.per_transaction} to {self.recommended}"
        return text


def measure(alias: str) -> LockUsage:
    """Return how many locks a restore needs, and how many the server has. Raises psycopg.Error, SettingsError."""
    with connected(alias) as connection:
        connection.execute("SET jit = off")
        [row] = connection.execute(_SQL["lock_usage"].encode()).fetchall()
    return LockUsage(*row)
