"""Real nodes whose databases share one PostgreSQL server."""

import contextlib
import json
import os

import pytest

from tests import services
from tests.backends.postgresql import Replica, connect, contents
from tests.hosts import HostCluster


@contextlib.contextmanager
def node_databases(*, nodes="abc", **server):
    """Settings of the server, and the prefix under which the nodes' databases are made and dropped."""
    found = services.postgresql("public") | server
    prefix = f"raftlog_test_{os.getpid()}_node"
    names = [f"{prefix}_{node}" for node in nodes]
    with connect({**found, "NAME": "postgres"}) as admin:
        for name in names:
            admin.execute(f"DROP DATABASE IF EXISTS {name} WITH (FORCE)")
            admin.execute(f"CREATE DATABASE {name}")
        yield found, prefix
        for name in names:
            admin.execute(f"DROP DATABASE IF EXISTS {name} WITH (FORCE)")


@pytest.fixture
def server():
    with node_databases() as found:
        yield found


def cluster_of(
    server, path, settings_module="tests.processes.orm_postgresql_settings", *, count=3, **options
) -> HostCluster:
    found, prefix = server
    return HostCluster(
        count,
        path,
        settings_module=settings_module,
        environment={"TEST_POSTGRESQL": json.dumps(found), "TEST_POSTGRESQL_PREFIX": prefix},
        **options,
    )


def recreate_database(server, name):
    with connect({**server[0], "NAME": "postgres"}) as admin:
        admin.execute(f"DROP DATABASE IF EXISTS {name} WITH (FORCE)")
        admin.execute(f"CREATE DATABASE {name}")


def assert_equal(cluster, server):
    found = []
    for node in cluster:
        replica = Replica({**server[0], "NAME": f"{server[1]}_{node.node_id}"})
        replica.assert_fingerprints()
        found.append(contents(replica.connection))
        replica.close()
    assert found[0] == found[1] == found[2]
