"""A node publishes the address at which libpq finds its database."""

from types import SimpleNamespace

import pytest
from psycopg.conninfo import conninfo_to_dict

from raftlog.backends.postgresql.connecting import connection_parameters

SERVICES = "[local]\nhost=/run/postgresql\nport=5433\ndbname=shop\n[remote]\nhost=db-a.internal\nuser=site\n"


@pytest.mark.parametrize(
    ("parameters", "environment", "expected"),
    [
        ({"service": "local"}, {"PGPORT": "1"}, "host=a.internal port=5433 dbname=shop"),
        ({}, {"PGSERVICE": "local"}, "host=a.internal port=5433 dbname=shop"),
        ({"service": "local", "port": 6000, "dbname": "other"}, {}, "host=a.internal port=6000 dbname=other"),
        ({"service": "remote"}, {"PGPORT": "5434"}, "host=db-a.internal port=5434 dbname=site"),
        ({"dbname": "shop"}, {"PGHOST": "db", "PGPORT": "5435"}, "host=db port=5435 dbname=shop"),
        ({"service": "missing", "dbname": "shop"}, {}, "host=a.internal port=5432 dbname=shop"),
    ],
)
def test_the_published_address_follows_a_service_file(tmp_path, monkeypatch, parameters, environment, expected):
    (tmp_path / "services").write_text(SERVICES)
    for name in ("PGHOST", "PGHOSTADDR", "PGPORT", "PGDATABASE", "PGSERVICE"):
        monkeypatch.delenv(name, raising=False)
    for name, value in (environment | {"PGSERVICEFILE": str(tmp_path / "services")}).items():
        monkeypatch.setenv(name, value)
    members = {"a": "wss://a.internal:8100"}
    settings = SimpleNamespace(node_id="a", members=members, direct_connection="", published_connection="")
    monkeypatch.setattr(connection_parameters, "current_settings", lambda: settings)
    database = SimpleNamespace(get_connection_params=lambda: parameters)
    monkeypatch.setattr(connection_parameters, "connections", {"default": database})
    assert conninfo_to_dict(connection_parameters.published_address("default")) == conninfo_to_dict(expected)
