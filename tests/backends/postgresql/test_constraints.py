"""Constraints hold across hosts as on one server, although no trigger fires where rows are repeated."""

from contextlib import closing, suppress

import psycopg
import pytest
from django.db import IntegrityError

from tests import services
from tests.backends import postgresql

pytestmark = pytest.mark.postgresql

NEWEST = pytest.mark.long("versions")
PERIODS = """CREATE EXTENSION btree_gist;
CREATE TABLE p (id int, during int4range, note text, PRIMARY KEY (id, during WITHOUT OVERLAPS));
CREATE TABLE c (id int PRIMARY KEY, p int, during int4range, FOREIGN KEY (p, PERIOD during) REFERENCES p);
INSERT INTO p VALUES (1, '[0,10)'), (1, '[10,20)'), (1, '[20,30)')"""
ONE_PARENT = "CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p VALUES (1); "
BOOKINGS = "CREATE TABLE b (id int PRIMARY KEY, n int, during int4range, {} DEFERRABLE INITIALLY DEFERRED)"

# The oldest major version, the schema, and two statements that are each valid alone. The server decides the rest.
CASES = {
    "period, a part is removed": (
        18,
        PERIODS,
        "INSERT INTO c VALUES (1, 1, '[5,15)')",
        "DELETE FROM p WHERE during @> 12",
    ),
    "period, another is removed": (
        18,
        PERIODS,
        "INSERT INTO c VALUES (1, 1, '[5,15)')",
        "DELETE FROM p WHERE during @> 22",
    ),
    "period, shortened": (
        *(18, PERIODS, "INSERT INTO c VALUES (1, 1, '[15,25)')"),
        "UPDATE p SET during = '[20,24)' WHERE during @> 22",
    ),
    "period, shortened but enough": (
        *(18, PERIODS, "INSERT INTO c VALUES (1, 1, '[15,25)')"),
        "UPDATE p SET during = '[20,25)', note = 'x' WHERE during @> 22",
    ),
    "without overlaps": (18, PERIODS, "INSERT INTO p VALUES (2, '[0,5)')", "INSERT INTO p VALUES (2, '[4,9)')"),
    "not enforced": (
        *(18, ONE_PARENT + "CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p NOT ENFORCED)"),
        *("INSERT INTO c VALUES (1, 1), (2, 99)", "DELETE FROM p"),
    ),
    "virtual column": (
        18,
        ONE_PARENT + "CREATE TABLE c (id int PRIMARY KEY, twice int GENERATED ALWAYS AS (2 * p) NOT NULL, "
        "p int REFERENCES p); INSERT INTO p VALUES (2); INSERT INTO c (id, p) VALUES (1, 2)",
        *("UPDATE c SET p = 1", "DELETE FROM p WHERE id = 1"),
    ),
    "match full": (
        15,
        "CREATE TABLE p (a int, b int, PRIMARY KEY (a, b)); INSERT INTO p VALUES (1, 1), (1, 2); "
        "CREATE TABLE c (id int PRIMARY KEY, a int, b int, FOREIGN KEY (a, b) REFERENCES p MATCH FULL)",
        *("INSERT INTO c VALUES (1, NULL, NULL), (2, 1, 2)", "DELETE FROM p WHERE b = 2"),
    ),
    "not valid": (
        15,
        ONE_PARENT + "CREATE TABLE c (id int PRIMARY KEY, p int, n int); INSERT INTO c VALUES (1, 99, 0); "
        "ALTER TABLE c ADD FOREIGN KEY (p) REFERENCES p NOT VALID",
        *("UPDATE c SET n = 1", "DELETE FROM p"),
    ),
    "a narrower child": (
        15,
        "CREATE TABLE p (id bigint PRIMARY KEY); INSERT INTO p VALUES (1), (5e9); CREATE TABLE c (p int REFERENCES p)",
        *("INSERT INTO c VALUES (1)", "DELETE FROM p WHERE id > 1"),
    ),
    "an operator outside the search path": (
        15,
        "CREATE SCHEMA hidden; CREATE EXTENSION citext SCHEMA hidden; CREATE TABLE p (id hidden.citext PRIMARY KEY); "
        "INSERT INTO p VALUES ('ada'); CREATE TABLE c (id int PRIMARY KEY, p hidden.citext REFERENCES p)",
        *("INSERT INTO c VALUES (1, 'ADA')", "DELETE FROM p"),
    ),
    "an inheriting table is not a parent": (
        15,
        ONE_PARENT
        + "CREATE TABLE heir () INHERITS (p); INSERT INTO heir VALUES (1); CREATE TABLE c (p int REFERENCES p)",
        *("INSERT INTO c VALUES (1)", "DELETE FROM ONLY p"),
    ),
    "a generated child column": (
        15,
        ONE_PARENT
        + "CREATE TABLE c (id int PRIMARY KEY, n int, p int GENERATED ALWAYS AS (n - 1) STORED REFERENCES p);"
        "INSERT INTO c VALUES (1, NULL)",
        *("UPDATE c SET n = 2", "DELETE FROM p"),
    ),
    "not valid on a generated column": (
        15,
        ONE_PARENT + "CREATE TABLE c (id int PRIMARY KEY, n int, p int GENERATED ALWAYS AS (n / 10) STORED); "
        "INSERT INTO c VALUES (1, 990); ALTER TABLE c ADD FOREIGN KEY (p) REFERENCES p NOT VALID",
        *("UPDATE c SET n = 991", "DELETE FROM p"),
    ),
    "a generated column whose row gets another key": (
        15,
        ONE_PARENT + "CREATE TABLE c (id int PRIMARY KEY, n int, p int GENERATED ALWAYS AS (n) STORED REFERENCES p)",
        *("DO $$ BEGIN INSERT INTO c VALUES (1, 1); UPDATE c SET id = 2; END $$", "DELETE FROM p"),
    ),
    "a generated parent column": (
        15,
        "CREATE TABLE p (n int, id int GENERATED ALWAYS AS (n + 1) STORED UNIQUE); INSERT INTO p VALUES (0); "
        "CREATE TABLE c (p int REFERENCES p (id))",
        *("INSERT INTO c VALUES (1)", "UPDATE p SET n = 5"),
    ),
    "deferrable unique": (
        15,
        BOOKINGS.format("UNIQUE (n)"),
        "INSERT INTO b VALUES (1, 7)",
        "INSERT INTO b VALUES (2, 7)",
    ),
    "distinct nulls": (15, BOOKINGS.format("UNIQUE (n)"), "INSERT INTO b VALUES (1)", "INSERT INTO b VALUES (2)"),
    "nulls not distinct": (
        *(15, BOOKINGS.format("UNIQUE NULLS NOT DISTINCT (n)")),
        *("INSERT INTO b VALUES (1)", "INSERT INTO b VALUES (2)"),
    ),
    "deferrable exclusion": (
        *(15, BOOKINGS.format("EXCLUDE USING gist ((during * '[0,99)') WITH &&) WHERE (n % 2 = 1)")),
        *("INSERT INTO b VALUES (1, 1, '[0,5)')", "INSERT INTO b VALUES (2, 3, '[4,9)')"),
    ),
    "outside the condition of an exclusion": (
        *(15, BOOKINGS.format("EXCLUDE USING gist (during WITH &&) WHERE (n % 2 = 1)")),
        *("INSERT INTO b VALUES (1, 1, '[0,5)')", "INSERT INTO b VALUES (2, 2, '[4,9)')"),
    ),
}


@pytest.fixture(autouse=True)
def unblocked(django_db_blocker):
    with django_db_blocker.unblock():
        yield


def require(major):
    with postgresql.connect(postgresql.settings(2)) as raw:
        if raw.info.server_version < major * 10_000:
            services.missing(f"needs PostgreSQL {major}")


def accepts(run, sql):
    with suppress(psycopg.IntegrityError, IntegrityError):
        run(sql)
        return True
    return False


@pytest.mark.parametrize("name", [name if CASES[name][0] <= 15 else pytest.param(name, marks=NEWEST) for name in CASES])
def test_changes_from_two_hosts_are_accepted_only_if_one_server_accepts_them_in_that_order(name):
    major, schema, *statements = CASES[name]
    require(major)
    with (
        closing(postgresql.PostgreSQLBackendCluster(2, schema)) as cluster,
        postgresql.connect(postgresql.settings(2, schema)) as stock,
    ):
        for host, sql in zip(cluster.hosts, statements, strict=True):
            assert accepts(host.run, sql) == accepts(stock.execute, sql)
        cluster.assert_equal()


@NEWEST
def test_rows_that_violate_an_unvalidated_not_null_get_the_values_of_the_origin():
    require(18)
    with closing(postgresql.Database()) as database:
        database.run("INSERT INTO worded VALUES ('a', NULL)")
        database.run("ALTER TABLE worded ADD NOT NULL n NOT VALID")
        database.run("ALTER TABLE worded ADD COLUMN at timestamptz DEFAULT clock_timestamp()")
        database.assert_equal()
