"""What a DatabaseWrapper needs only for an open connection.

Django loads the backend with the first model, but a process may never make a query. base.py therefore reaches the rest
of this package through this module, which it imports when it first connects.
"""

from raftlog.backends.base import max_transaction_bytes
from raftlog.backends.sqlite3 import idle_pool
from raftlog.backends.sqlite3.apply_port import ApplyPort
from raftlog.backends.sqlite3.connection.file import DatabaseFile
from raftlog.backends.sqlite3.connection.raw import Connection, Cursor
from raftlog.backends.sqlite3.forking import transactions, wrappers
from raftlog.backends.sqlite3.inspection.table_reader import TableReader
from raftlog.backends.sqlite3.interceptor import ProposingInterceptor, StatementInterceptor
from raftlog.backends.sqlite3.locks.write_lock import WriteLock
from raftlog.backends.sqlite3.transaction.command_group import SQLiteGroup
from raftlog.backends.sqlite3.transaction.inline import InlineTransaction
from raftlog.backends.sqlite3.transaction.key_allocation import automatic_keys
from raftlog.backends.sqlite3.transaction.lifecycle import Transaction
from raftlog.client.transaction_log import TransactionLog

__all__ = [
    "ApplyPort",
    "Connection",
    "Cursor",
    "SQLiteGroup",
    "StatementInterceptor",
    "TableReader",
    "Transaction",
    "WriteLock",
    "automatic_keys",
    "idle_pool",
    "intercept",
    "wrappers",
]


def intercept(
    connection: Connection, alias: str, write_lock: WriteLock, log: TransactionLog, file: DatabaseFile
) -> Transaction:
    """Make a new raw connection propose its writes to `log`. The caller holds `fork_lock`."""
    transaction_class = InlineTransaction if log.is_inline else Transaction
    transaction = transaction_class(connection, write_lock, log, file, max_transaction_bytes())
    connection.attach(transaction, ProposingInterceptor(transaction, alias))
    transactions.add(transaction)
    return transaction
