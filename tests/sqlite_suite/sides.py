"""Three hosts, each with a node in this process, and a database on the stock backend."""

import logging
import sqlite3
from contextlib import ExitStack, closing

import django
from django.conf import settings
from django.db import connections

from tests.regression.sides import ALARMING, Break, differing

OURS, STOCK = "default", "stock"
TIMEOUT = 30  # seconds for a proposal, and for the followers to catch up
OBJECTS = "SELECT type, name, sql FROM main.sqlite_master WHERE tbl_name NOT GLOB 'raftlog_*' ORDER BY rowid"
# Each host's modules lay out their shadow tables in their own way, so the virtual tables are read instead.
TABLES = """
SELECT name, wr FROM pragma_table_list WHERE schema = 'main' AND type IN ('table', 'virtual')
AND name NOT GLOB 'raftlog_*' AND name NOT IN ('sqlite_schema', 'django_migrations') AND name NOT GLOB 'sqlite_stat*'"""
HAS_OTHER_KEY = "SELECT 1 FROM pragma_index_list(?) WHERE origin = 'pk'"


def set_up_django(directory):
    databases = {
        OURS: {"ENGINE": "raftlog.backends.sqlite3", "NAME": directory / "unused.sqlite3"},
        STOCK: {"ENGINE": "django.db.backends.sqlite3", "NAME": directory / "stock.sqlite3"},
    }
    databases[STOCK]["OPTIONS"] = {"init_command": "PRAGMA synchronous = OFF"}
    settings.configure(DATABASES=databases, INSTALLED_APPS=["raftlog"], SECRET_KEY="x" * 50, BASE_DIR=directory)
    django.setup()


def quoted(name):
    return '"{}"'.format(name.replace('"', '""'))


def contents(raw):
    """Return the schema and the rows, with their rowids. A table that cannot be read has the error instead."""

    def rows(name, columns):
        return sorted(map(repr, raw.execute(f"SELECT {columns} FROM main.{quoted(name)}").fetchall()))

    found = {"": sorted(raw.execute(OBJECTS).fetchall(), key=repr)}
    for name, is_without_rowid in raw.execute(TABLES).fetchall():
        try:
            found[name] = rows(name, "*")
            if not is_without_rowid and name != "sqlite_sequence":
                has_other_key = raw.execute(HAS_OTHER_KEY, [name]).fetchall()
                found[f"{'hidden ' if has_other_key else ''}rowids of {name}"] = rows(name, "_rowid_, *")
        except sqlite3.Error as error:
            found[name] = str(error)
    return found


class Alarms(logging.Handler):
    def __init__(self):
        super().__init__()
        self.messages = []

    def emit(self, record):
        if record.levelno >= logging.CRITICAL or ALARMING.search(record.getMessage()):
            self.messages.append(record.getMessage())


class Sides(ExitStack):
    """While it is entered, the default database is a follower's."""

    def __enter__(self):
        from raftlog.testing.cluster.cluster import RaftCluster  # it needs Django's apps

        self._alarms = Alarms()
        logging.getLogger("raftlog").handlers = [self._alarms]
        self.cluster = self.enter_context(RaftCluster(3, timeout=TIMEOUT, election_timeout=1.5))
        self._host = self.cluster.followers()[0]
        self.enter_context(self.cluster.on(self._host))
        connections[STOCK].close()
        self.copy_to_stock()
        return self

    def copy_to_stock(self):
        """Let the stock backend continue from the follower's state."""
        connections[STOCK].ensure_connection()
        with closing(sqlite3.connect(self.cluster.path(self._host))) as source:
            source.backup(connections[STOCK].connection)

    def empty(self):
        """Drop all objects, and open new connections."""
        for alias in (OURS, STOCK):
            connections[alias].close()
        with connections[OURS].cursor() as cursor:
            cursor.execute("PRAGMA foreign_keys = OFF")
            cursor.execute("BEGIN")
            objects = cursor.execute(OBJECTS).fetchall()
            # Virtual tables come first, because they drop their shadow tables.
            for kind, name, _ in sorted(objects, key=lambda row: not str(row[2]).startswith("CREATE VIRTUAL")):
                if kind in ("table", "view") and not name.startswith(("sqlite_", "django_")):
                    cursor.execute(f"DROP {kind} IF EXISTS {quoted(name)}")
            cursor.execute("COMMIT")
        connections[OURS].close()
        self.copy_to_stock()

    def check_nodes(self):
        if self._alarms.messages:
            raise Break(self._alarms.messages[0])

    def compare_hosts(self):
        """Raise Break unless all hosts catch up, and then have the same schema and rows."""
        self.cluster.wait_applied(timeout=TIMEOUT)
        self.check_nodes()
        found = []
        for name in self.cluster.names:
            with closing(sqlite3.connect(self.cluster.path(name))) as raw:
                found.append(contents(raw))
        if differences := differing(*found):
            raise Break(f"the hosts differ: {differences}")
