"""Asks the server what a transaction has done: which sequences it has used, and how many rows it has written.

Both are found through the transaction's locks. It keeps the lock on a sequence even after a rollback to a savepoint.
The same query refuses a transaction that has written to a table whose rows are not captured (rule: replicated tables).
"""

from typing import Final

from raftlog.apply.transactions.table_schema import OWN_TABLES_SQL
from raftlog.backends.postgresql.capture.triggers import NOT_CAPTURING
from raftlog.backends.postgresql.catalog.table_schema import OWN_TRIGGERS_SQL
from raftlog.backends.postgresql.gate.gate import OPTIONS
from raftlog.sql.files import load_sql

_SQL: Final = load_sql(
    __name__,
    options=OPTIONS,
    not_capturing=NOT_CAPTURING,
    own_table_names=OWN_TABLES_SQL,
    own_trigger_names=OWN_TRIGGERS_SQL,
)


FUNCTIONS: Final = (_SQL["may_report_sequence"], _SQL["transaction_effects"])
