"""A value whose text PostgreSQL rejects is restored anyway, or refused (rule: unreadable values)."""

import pytest
from django.db import IntegrityError

from raftlog.client.node_log import log_for
from raftlog.exceptions.database import NotReplicable
from raftlog.exceptions.storage import SnapshotError
from raftlog.snapshots import make as snapshots
from tests.backends import postgresql
from tests.backends.postgresql.snapshots import ALIAS, database, set_applied_index, snapshot_of

pytestmark = pytest.mark.postgresql

__all__ = ["database"]  # the fixture

TYPES = """
CREATE DOMAIN required AS varchar(9) {constraint};
CREATE DOMAIN email AS required;
CREATE TYPE contact AS (address email, rank int);
CREATE TABLE person (address email);
"""
NOT_NULL = TYPES.format(constraint="NOT NULL")
MISSING = "(SELECT address FROM person)"
NESTED = {"email[]": f"ARRAY[{MISSING}]", "contact": f"ROW({MISSING}, 1)::contact"}


def restore(tmp_path):
    snapshot_of(tmp_path / "snapshot")
    snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")


@pytest.fixture
def source(database):
    set_applied_index(database, 7)
    log_for(ALIAS).observers.clear()  # the replica does not follow through a snapshot
    return database


@pytest.mark.parametrize("constraint", ["NOT NULL", "CHECK (VALUE IS NOT NULL)"])
def test_a_null_in_a_column_is_restored_with_its_constraint(source, tmp_path, constraint):
    source.run(f"""
        {TYPES.format(constraint=constraint)}
        CREATE TABLE "50%.Off" (
            id int GENERATED ALWAYS AS IDENTITY, "to (FROM" email, twice int GENERATED ALWAYS AS (id * 2) STORED
        );
        ALTER TABLE person ADD later int;
        CREATE TABLE heir (note text[]) INHERITS (person);
        INSERT INTO "50%.Off" ("to (FROM") VALUES ({MISSING});
        INSERT INTO "50%.Off" ("to (FROM") VALUES (E'a\\tb');
        INSERT INTO heir VALUES ({MISSING}, 5, '{{x}}');
        CREATE MATERIALIZED VIEW mailing AS TABLE "50%.Off"
    """)
    restore(tmp_path)
    assert source.run('TABLE "50%.Off"') == source.run("TABLE mailing") == [(1, None, 2), (2, "a\tb", 4)]
    assert source.run("SELECT address, note, later FROM heir") == [(None, ["x"], 5)]
    with pytest.raises(IntegrityError):
        source.run("INSERT INTO person VALUES (NULL)")


def test_a_materialized_view_with_a_null_reaches_every_host(hosts):
    hosts[0].run(f"{NOT_NULL} CREATE MATERIALIZED VIEW mailing AS SELECT {MISSING}, random()")
    hosts[1].catch_up()
    assert hosts[1].run("TABLE mailing") == hosts[0].run("TABLE mailing")


@pytest.mark.parametrize("column_type", NESTED)
def test_a_nested_null_that_a_check_forbids_is_restored(source, tmp_path, column_type):
    source.run(f"{TYPES.format(constraint='CHECK (VALUE IS NOT NULL)')} CREATE TABLE t (value {column_type})")
    source.run(f"INSERT INTO t SELECT {NESTED[column_type]}")
    before = source.run("SELECT value::text FROM t")
    restore(tmp_path)
    assert source.run("SELECT value::text FROM t") == before


@pytest.mark.parametrize("column_type", NESTED)
def test_a_nested_null_that_not_null_forbids_is_refused(hosts, column_type):
    host, value = hosts[0], NESTED[column_type]
    host.run(f"{NOT_NULL} CREATE TABLE t (value {column_type}, fine email[] DEFAULT '{{a}}')")
    host.run("INSERT INTO t DEFAULT VALUES")
    for sql in (
        f"INSERT INTO t SELECT {value}",
        f"UPDATE t SET value = {value}",
        f"CREATE TABLE other AS SELECT {value} AS value",
        f"CREATE MATERIALIZED VIEW other AS SELECT {value} AS value",
    ):
        with pytest.raises(NotReplicable, match=r"column value of (t|other) .* does not allow null"):
            host.run(sql)
    assert host.run("SELECT value, to_regclass('other') FROM t") == [(None, None)]


@pytest.mark.parametrize("value", ["'abs(int)'::regprocedure::regproc", "ARRAY['+(int,int)'::regoperator::regoper]"])
def test_an_overloaded_name_is_refused(hosts, value):
    hosts[0].run(f"CREATE TABLE t AS SELECT {value} AS value WITH NO DATA")
    with pytest.raises(NotReplicable, match="regprocedure or regoperator"):
        hosts[0].run(f"INSERT INTO t SELECT {value}")


def test_no_snapshot_is_made_until_a_stored_nested_null_is_replaced(source, tmp_path):
    source.run(f"{NOT_NULL} CREATE TABLE t (value email[])")
    with postgresql.connect(source.connection.settings_dict) as raw:  # as 0.1.0 has let Django do
        raw.execute(f"SET raftlog.capture = off; INSERT INTO t SELECT {NESTED['email[]']}")
    with pytest.raises(SnapshotError, match="column value of t"):
        snapshot_of(tmp_path / "snapshot")
    source.run("UPDATE t SET value = '{a}'")
    restore(tmp_path)
