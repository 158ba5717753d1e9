from contextlib import closing

import pytest

from tests.backends.postgresql import SCHEMA, PostgreSQLBackendCluster


@pytest.fixture
def hosts(django_db_blocker):
    """Two hosts, which must have the same rows when the test ends."""
    with django_db_blocker.unblock(), closing(PostgreSQLBackendCluster(2, SCHEMA)) as cluster:
        for host in cluster.hosts:
            host.catch_up()
        yield cluster.hosts
        cluster.assert_equal()
