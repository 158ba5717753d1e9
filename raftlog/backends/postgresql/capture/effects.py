"""Asks the server what a transaction has done: which sequences it has used, and how many rows it has written.

Both are found through the transaction's locks. It keeps the lock on a sequence even after a rollback to a savepoint.
"""

from __future__ import annotations

from typing import Final

from raftlog.backends.postgresql.primary.gate import OPTIONS
from raftlog.sql.files import load_sql

_SQL: Final = load_sql(__name__, options=OPTIONS)


FUNCTIONS: Final = (_SQL["may_report_sequence"], _SQL["transaction_effects"])
