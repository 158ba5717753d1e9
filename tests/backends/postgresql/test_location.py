"""Two addresses are one location only if they reach the same running database (rule: own database)."""

from pathlib import Path

import pytest
from django.db import OperationalError

from raftlog.backends.postgresql import location
from raftlog.backends.postgresql.base import DatabaseWrapper
from tests import services
from tests.backends.postgresql.pooler import pgbouncer as pgbouncer
from tests.postgresql_server import PostgresqlServer

pytestmark = pytest.mark.postgresql


def wrapper(database, **changes):
    defaults = {"PASSWORD": "", "TIME_ZONE": None, "OPTIONS": {}, "CONN_MAX_AGE": 0}
    return DatabaseWrapper(defaults | database | changes, "located")


def locations_of(database, **changes):
    return location.locations_of(wrapper(database, **changes), Path())


def is_at(locations, database, **changes):
    return location.is_at(wrapper(database, **changes), Path(), locations)


@pytest.fixture
def shared():
    return services.postgresql("public") | {"NAME": "postgres", "OPTIONS": {}}


def test_the_same_address_needs_no_server_and_records_no_password(shared):
    nowhere = shared | {"HOST": "127.0.0.1", "PORT": 1, "PASSWORD": "monkey"}
    assert locations_of(nowhere) == ["host=127.0.0.1 port=1 dbname=postgres"]
    assert is_at(locations_of(nowhere), nowhere)


def test_another_database_of_the_same_server_is_refused(shared):
    assert not is_at(locations_of(shared), shared, NAME="template1")


def test_pgbouncer_leads_to_the_same_database_in_both_directions(shared, pgbouncer):
    pooled = shared | {"HOST": "127.0.0.1", "PORT": pgbouncer}
    assert is_at(locations_of(shared), pooled)
    assert is_at(locations_of(pooled), shared)
    assert not is_at(locations_of(shared), pooled, NAME="template1")


def test_a_direct_connection_to_the_original_does_not_vouch_for_a_copy(shared, settings):
    recorded = locations_of(shared)
    settings.RAFTLOG = {"DIRECT_CONNECTION": "dbname=postgres"}
    assert not is_at(recorded, shared, NAME="template1")


def test_a_physical_copy_is_refused_and_another_spelling_is_not(monkeypatch):
    with PostgresqlServer() as original, PostgresqlServer() as other:
        database = original.create_database("shop")
        recorded = locations_of(database)
        other.restore(original.base_backup())
        original.restart()
        assert is_at(recorded, database, HOST="localhost")
        assert not is_at(recorded, database, PORT=other.port)

        monkeypatch.setenv("PGPORT", str(other.port))
        assert not is_at(recorded, database, PORT="")

        original.stop()
        with pytest.raises(OperationalError):
            is_at(recorded, database, PORT=other.port)
