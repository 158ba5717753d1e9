"""The rows of a torture run's transactions, as they are at first, and the names that clients and checks share."""

from typing import Final

ACCOUNTS: Final = 12
BALANCE: Final = 100  # of each account at the beginning
PAIRS: Final = 6
JOINT_BALANCE: Final = 50  # of each joint account at the beginning
PLACES: Final = 4  # in each slot
NEWEST: Final = 20  # markers that a read fetches

# How a transaction runs.
OPTIMISTIC: Final = "retry_on_conflict"
DEFERRED: Final = "atomic()"
IMMEDIATE: Final = "BEGIN IMMEDIATE"
READ_COMMITTED: Final = "READ COMMITTED"
ADVISORY_KEYS: Final = ("first", "second")
# How a statement outside a transaction inserts.
CREATE: Final = "create()"
RAW_SQL: Final = "raw SQL"
BULK_CREATE: Final = "bulk_create()"
# What comes before a read. All but the last begin a unit of work.
AFTER_CLEANUP: Final = "close_old_connections()"
NEW_CONNECTION: Final = "new connection"
IN_TRANSACTION: Final = "transaction"
IN_A_LOOP: Final = "in a loop"


def version_of(reference: str, balance: int, at_first: int) -> str | None:
    """The checker's value for an account or a joint account. None stands for the first value."""
    return None if not reference and balance == at_first else f"{reference}:{balance}"
