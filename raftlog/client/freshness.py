"""Makes a statement wait until this host's database has every earlier commit that the statement could see.

While the host holds a read lease, a query of tables that are not marked needs no message at all. Any other asks the
node, which answers once the database is up to date.

Rules: fresh reads, read leases.
"""

import enum
import math
from collections.abc import Callable, Iterable, Mapping

from raftlog.client.transaction_log import TransactionLog
from raftlog.conf import current_settings
from raftlog.raft.server.lease_page import ReadLease
from raftlog.raft.server.table_marks import EVERYTHING
from raftlog.utils import staleness

# Returns the marks of the tables that a statement may read. It is called only if some tables are marked.
type ReadTables = Callable[[ReadLease], int]


class Freshness(enum.Enum):
    """Which tables of this host's database have every earlier commit."""

    UNKNOWN = "unknown"
    READ_TABLES = "read tables"  # those of one statement, whose snapshot must therefore serve no other
    ALL_TABLES = "all tables"


def all_tables(lease: ReadLease) -> int:
    return EVERYTHING


def marks_of_names(names: Iterable[str], marks_by_name: Mapping[str, int]) -> int:
    """Return the marks of a query, given all names in its text and the marks of the schema's objects."""
    marks = 0
    for name in names:
        marks |= marks_by_name.get(name, 0)
    return marks


def allowed_staleness() -> float:
    """Return the seconds by which the next statement may be behind."""
    return staleness.allowed(current_settings().max_staleness)


def check(log: TransactionLog, read_tables: ReadTables = all_tables) -> Freshness:
    """Return what is known without wait(). Sends no message."""
    if allowed := allowed_staleness():
        # With a finite limit, wait() renews its confirmation in the background.
        return Freshness.ALL_TABLES if allowed == math.inf else Freshness.UNKNOWN
    lease = log.read_lease()
    if lease is None or lease.marks == EVERYTHING:
        return Freshness.UNKNOWN
    if not lease.marks:
        return Freshness.ALL_TABLES
    return Freshness.UNKNOWN if lease.marks & read_tables(lease) else Freshness.READ_TABLES


def wait(log: TransactionLog) -> None:
    """Block until this host's database is recent enough for the next statement. Raises ReadNotConfirmed."""
    log.confirm_reads(allowed_staleness())
