"""An application's connection is the first of raftlog's to use a database, and makes the versions itself."""

from contextlib import closing

from raftlog.state_machine.transactions.write_set import decode_write_set
from tests.backends.postgresql import SCHEMA, Cluster

AS_AFTER_DJANGOS_ENGINE = "UPDATE raftlog_appliedindex SET versions = NULL"


def test_postgresql_gives_the_keys_while_the_books_have_no_marks(django_db_blocker):
    with django_db_blocker.unblock(), closing(Cluster(1, SCHEMA)) as cluster:
        (host,) = cluster.hosts
        host.replica.connection.execute(AS_AFTER_DJANGOS_ENGINE)
        assert host.interceptor.automatic_keys("parent", 1) is None


def test_the_sum_of_a_first_schema_entry_does_not_depend_on_the_time_zone(django_db_blocker):
    with django_db_blocker.unblock(), closing(Cluster(1)) as cluster:
        (host,) = cluster.hosts
        host.replica.connection.execute(AS_AFTER_DJANGOS_ENGINE)
        host.run("SET timezone = 'Asia/Tokyo'")
        host.run("CREATE TABLE dated AS SELECT timestamptz '2020-01-01 00:00+00' AS at")
        (altered,) = decode_write_set(cluster.entries[-1]).altered
        assert altered.sum == host.replica.applier.versions.table("dated").fingerprint
