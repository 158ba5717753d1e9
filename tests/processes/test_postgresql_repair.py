"""`raft repair --database` rebuilds the PostgreSQL database of a host that has no peer to copy from."""

import pytest

from tests.backends.postgresql import connect
from tests.hosts import TIMEOUT
from tests.processes.postgresql_databases import cluster_of, server

__all__ = ["server"]  # the fixture

pytestmark = pytest.mark.long("scenarios")

WORK = """
from django.db import connection, transaction
run = connection.cursor().execute
with transaction.atomic():
    run("CREATE SEQUENCE invoice_number")
    run("CREATE TABLE invoice (number int)")
run("INSERT INTO invoice VALUES (nextval('invoice_number'))")
"""


def test_a_migration_that_creates_more_than_tables_is_applied_again(tmp_path, server):
    with cluster_of(server, tmp_path, count=1) as cluster:
        cluster.start()
        host = cluster.leader
        host.shell(WORK)
        index = cluster.wait_all_applied(TIMEOUT)
        host.stop()
        host.manage("raft", "repair", "--database", "--noinput")
        host.start()
        cluster.wait_all_applied(TIMEOUT, index=index)
        with connect({**server[0], "NAME": f"{server[1]}_a"}) as raw:
            assert raw.execute("TABLE invoice").fetchall() == [(1,)]
