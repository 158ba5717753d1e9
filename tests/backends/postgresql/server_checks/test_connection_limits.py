"""`raft check-host` compares each limit of a server with the connections of all hosts."""

from contextlib import ExitStack

import pytest
from django.db import connections
from msgspec import structs

from raftlog.backends.postgresql.host_checks import limit_results
from raftlog.backends.postgresql.server_checks import connection_limits, inspection
from raftlog.operations.host_checks import OK, WARNING
from tests.backends.postgresql import connect
from tests.backends.postgresql.ordinary_roles import ordinary_roles

pytestmark = pytest.mark.postgresql


@pytest.fixture(scope="module")
def made():
    with ordinary_roles(1) as (roles, (database,), (admin,)):
        yield roles.site, database, admin


def describe(database):
    found = inspection.inspect_server(
        {"host": database["HOST"], "port": database["PORT"], "user": database["USER"], "dbname": database["NAME"]}, 60
    )
    assert not found.error
    return found


def test_max_connections_must_cover_all_hosts_the_nodes_and_the_reserve(made):
    server = structs.replace(describe(made[1]), other_sessions=4, max_connections=52)
    assert [result for result, _ in limit_results(server, 30, 3)] == [OK]
    [(result, detail)] = limit_results(server, 31, 3)
    assert (result, detail.endswith("Set it to at least 53 in postgresql.conf.")) == (WARNING, True)


@pytest.mark.parametrize("kind", ["ROLE", "DATABASE"])
def test_the_printed_statement_raises_a_connection_limit_far_enough(made, kind):
    role, database, admin = made
    limit = f"ALTER {kind} {role if kind == 'ROLE' else database['NAME']} CONNECTION LIMIT"
    admin.execute(f"{limit} 20")
    try:
        _, (result, detail) = limit_results(describe(database), 6, 3)
        assert result == WARNING
        admin.execute(detail.partition("Run ")[2].rstrip("."))
        assert list(limit_results(describe(database), 6, 3))[1][0] == OK
    finally:
        admin.execute(f"{limit} -1")


def test_the_open_connections_of_a_host_are_observed(made):
    with ExitStack() as stack:
        for _ in range(connection_limits.NODE_CONNECTIONS + 2):
            stack.enter_context(connect(made[1]))
        assert connection_limits.observed(describe(made[1])) >= 2


@pytest.mark.parametrize(("pool", "expected"), [(None, 24), (True, 12), ({"min_size": 2}, 6), ({"max_size": 9}, 27)])
def test_a_pool_replaces_the_number_of_threads(monkeypatch, pool, expected):
    monkeypatch.setitem(connections["default"].settings_dict, "OPTIONS", {"pool": pool})
    assert connection_limits.per_host("default", processes=3, threads=8) == expected
