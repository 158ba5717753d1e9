"""A log of entries that change one table, for tests that compare two nodes' databases."""

import sqlite3

from django.db import connection

from raftlog.apply.transactions.write_set import (
    FORMAT,
    WriteSet,
    encode_write_set,
    row_hash,
)
from raftlog.backends.sqlite3.schema.table_schema import Schema
from raftlog.raft.consensus.entries import TRANSACTION, client_payload
from tests.apply.log import SESSION, opened

ITEM = "warehouse_item"


def raw():
    return sqlite3.connect(connection.settings_dict["NAME"], isolation_level=None)


class Log:
    """Transactions on the table of items."""

    def __init__(self) -> None:
        self.writer = opened()
        connection.ensure_connection()
        self.table_schema = Schema(connection.connection).table(ITEM)

    def transaction(self, *steps, base: int) -> None:
        writer = self.writer
        writer._sequence += 1
        body = encode_write_set(WriteSet(FORMAT, base, 0, [(ITEM, self.table_schema.digest)], list(steps), [], []))
        writer.raw(client_payload(TRANSACTION, SESSION, writer._sequence, 0, body))


OLD = row_hash((1, "a", 1))
