"""`raft check-replicas` beside a schema change, which PostgreSQL does not hide from an older snapshot."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.processes.postgresql_application import Application
from tests.processes.postgresql_hosts import PostgresqlCluster
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long("scenarios"), pytest.mark.postgresql]

AWAITING_TABLE = "SELECT pid FROM pg_locks WHERE NOT granted AND relation = 'item'::regclass"


@pytest.fixture(scope="module")
def primary(tmp_path_factory):
    with PostgresqlCluster(3, tmp_path_factory.mktemp("digest")) as cluster:
        cluster.start()
        yield cluster.wait_for_primary()


@pytest.fixture
def application(primary):
    application = Application(primary)
    yield application
    application.kill()


@pytest.mark.parametrize(
    "statement",
    ["DROP TABLE item", "TRUNCATE item", "ALTER TABLE item ALTER n TYPE bigint", "ALTER TABLE item RENAME TO renamed"],
)
def test_a_schema_change_after_the_snapshot_is_not_reported_as_a_difference(primary, application, statement):
    application.run("DROP TABLE IF EXISTS item", "CREATE TABLE item (n int PRIMARY KEY)", "INSERT INTO item VALUES (1)")
    application.run("BEGIN", statement)
    with ThreadPoolExecutor(1) as pool:
        output = pool.submit(primary.manage, "raft", "check-replicas")
        wait_until(lambda: primary.query(AWAITING_TABLE), "the digest has its snapshot and waits for the table")
        application.run("COMMIT")
        assert "a, b, c are identical" in output.result()
