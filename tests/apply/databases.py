"""A new replicated database of either engine, with a second connection to it."""

import sqlite3
from contextlib import closing, contextmanager

from django.db import connection

from raftlog.client.node_log import log_replaced
from raftlog.client.transaction_log import InlineLog
from tests.apply.conftest import default_database, make_tables, migrated_sqlite
from tests.backends import postgresql

FIRST = 8  # the index of the first transaction: making the tables has used lower ones


@contextmanager
def replicated(vendor, directory):
    """A new database. Gives a second connection, which sees what a crash would leave: the committed rows."""
    with log_replaced("default", InlineLog()):
        if vendor == "sqlite":
            with (
                migrated_sqlite(directory),
                closing(sqlite3.connect(connection.settings_dict["NAME"])) as other,
            ):
                yield other
            return
        with default_database(made := postgresql.settings(0)), postgresql.connect(made) as other:
            make_tables()
            yield other
