"""A table of prices whose index and generated column call a function of the project."""

from types import SimpleNamespace

import pytest
from django.db import connections
from django.db.backends.signals import connection_created

INDEX = "CREATE INDEX by_due ON price (due(net) DESC)"
STORED = "CREATE TABLE price (id integer PRIMARY KEY, net integer, total AS (due(net)) STORED)"
PLAIN = "CREATE TABLE price (id integer PRIMARY KEY, net integer)"


@pytest.fixture
def release(replicated):
    """The project registers due(), whose results depend on `release.fee` as those of round() do on SQLite's release."""
    release = SimpleNamespace(fee=0)

    def register(connection, **_):
        connection.connection.create_function("due", 1, lambda net: net + release.fee, deterministic=True)
        # Some projects use the global connection, and many tune it.
        connections[connection.alias].connection.create_collation("backwards", lambda a, b: (a < b) - (a > b))
        if type(connection) is not type(replicated.connection):
            connection.cursor().execute("PRAGMA journal_mode = WAL").execute("PRAGMA user_version = 3")

    replicated.log.observers.clear()
    connection_created.connect(register)
    replicated.connection.close()
    yield release
    connection_created.disconnect(register)


def with_prices(database, *statements):
    for sql in (*statements, "INSERT INTO price (id, net) VALUES (1, 10), (2, 20)"):
        database.run(sql)
