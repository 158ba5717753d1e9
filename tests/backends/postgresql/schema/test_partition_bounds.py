"""Every host gives a partition the bounds that the primary has computed. Rule: the origin's rows."""

import pytest
from django.db import transaction

from raftlog.exceptions import NotReplicable

pytestmark = pytest.mark.postgresql

BOUNDS = "SELECT relname, pg_get_expr(relpartbound, oid) FROM pg_class WHERE relispartition ORDER BY 1"


def bounds_on(host):
    host.catch_up()
    return host.replica.connection.execute(BOUNDS).fetchall()


def test_computed_bounds_are_the_same_on_every_host(hosts):
    one, other = hosts
    for sql in (
        "CREATE FUNCTION pick() RETURNS float8 STABLE LANGUAGE sql AS 'SELECT random()'",
        "CREATE TABLE timed (at timestamptz, n int) PARTITION BY RANGE (at)",
        "CREATE TABLE listed (n float8) PARTITION BY LIST (n)",
        "CREATE TABLE attached (n float8)",
        "CREATE TABLE past PARTITION OF timed (n NULL) FOR VALUES FROM (MINVALUE) TO ('now') PARTITION BY HASH (n)",
        "CREATE TABLE hashed PARTITION OF past FOR VALUES WITH (MODULUS 1, REMAINDER 0)",
        "CREATE TABLE public . \"it's {next}\" PARTITION OF timed FOR VALUES FROM (now() + '1 day') TO (MAXVALUE);",
        "ALTER TABLE listed ATTACH PARTITION attached FOR VALUES IN (pick(), NULL)",
        "CREATE TABLE IF NOT EXISTS attached PARTITION OF listed FOR VALUES IN (pick())",
        "CREATE TABLE IF NOT EXISTS worded PARTITION OF listed FOR VALUES IN (pick())",
        "ALTER TABLE IF EXISTS missing ATTACH PARTITION also_missing FOR VALUES IN (1)",
    ):
        one.run(sql)
    assert len(bounds_on(one)) == 4
    assert bounds_on(other) == bounds_on(one)


def test_the_formats_of_the_session_neither_change_the_bounds_nor_are_changed(hosts):
    one, other = hosts
    one.run("CREATE TABLE timed (at timestamptz, n float8) PARTITION BY RANGE (at, n)")
    with transaction.atomic(one.alias):
        # This style prints India's time zone as IST, which PostgreSQL reads as Israel's.
        one.run(
            "SET LOCAL datestyle = 'SQL, DMY'; SET LOCAL timezone = 'Asia/Kolkata'; SET LOCAL extra_float_digits = -9"
        )
        one.run("CREATE TABLE past PARTITION OF timed FOR VALUES FROM ('2030-01-02', random()) TO (MAXVALUE, MAXVALUE)")
        assert one.run("SHOW datestyle") == [("SQL, DMY",)]
    assert bounds_on(other) == bounds_on(one) != []


def test_a_bound_whose_function_may_write_is_refused(hosts):
    one, _ = hosts
    one.run("CREATE TABLE listed (n int) PARTITION BY LIST (n)")
    one.run("CREATE FUNCTION enroll() RETURNS int LANGUAGE sql AS $$ INSERT INTO worded VALUES ('a', 1) RETURNING n $$")
    with pytest.raises(NotReplicable, match=r"volatile function enroll\(\)"):
        one.run("CREATE TABLE first PARTITION OF listed FOR VALUES IN (enroll())")
    assert bounds_on(one) == one.run("TABLE worded") == []


def test_a_partition_inside_create_schema_is_refused(hosts):
    one, _ = hosts
    one.run("CREATE TABLE listed (n int) PARTITION BY LIST (n)")
    with pytest.raises(NotReplicable, match="in a statement of its own"):
        one.run("CREATE SCHEMA made CREATE TABLE worded PARTITION OF public.listed FOR VALUES IN (1)")
    assert bounds_on(one) == []
