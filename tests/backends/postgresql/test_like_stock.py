"""A statement on a follower means what it means on one server (rules: transaction statements, stored code)."""

from contextlib import closing

import psycopg
import pytest
from django.db import DatabaseError

from raftlog.exceptions.database import NotReplicable
from tests.backends.postgresql import PostgreSQLBackendCluster, connect, settings

pytestmark = pytest.mark.postgresql

TABLES = "CREATE TABLE note (id serial PRIMARY KEY)"
ADD = "INSERT INTO note DEFAULT VALUES RETURNING id"
DEFERRED = "CONSTRAINT TRIGGER react AFTER INSERT ON note INITIALLY DEFERRED FOR EACH ROW"
MODES = "SHOW transaction_isolation; SHOW transaction_read_only; SHOW transaction_deferrable"
STATE = """
SELECT relname,
    CASE WHEN relispopulated THEN query_to_xml('TABLE ' || relname || ' ORDER BY 1', true, true, '')::text END
FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'm') AND relname !~ '^raftlog'
UNION ALL SELECT 'default privileges', defaclacl::text FROM pg_default_acl
UNION ALL SELECT 'cast', castsource::regtype::text FROM pg_cast WHERE oid >= 16384
UNION ALL SELECT 'operator', oprname FROM pg_operator WHERE oid >= 16384 ORDER BY 1"""


def trigger(body, kind="TRIGGER react AFTER INSERT ON note"):
    return (
        f"CREATE FUNCTION react() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}; RETURN NULL; END $$;"
        f"CREATE {kind} EXECUTE FUNCTION react()"
    )


SCRIPTS = {
    "chains": [
        *("BEGIN", ADD, "COMMIT AND CHAIN", ADD, "ROLLBACK AND CHAIN", ADD, "END WORK AND NO CHAIN"),
        *("COMMIT AND CHAIN", "ABORT AND CHAIN"),
        *("BEGIN ISOLATION LEVEL REPEATABLE READ, DEFERRABLE", ADD, "SET TRANSACTION READ ONLY", "COMMIT AND CHAIN"),
        *(MODES, ADD, "COMMIT AND CHAIN", MODES, "ROLLBACK", MODES),
    ],
    "keywords as names": [
        *("CREATE VIEW v AS SELECT 2 AS concurrently, 3 AS execute", "SELECT v.concurrently, v.execute FROM v"),
        *("BEGIN", "CREATE TABLE copy AS SELECT v.concurrently, 1 AS execute FROM v", "COMMIT"),
        "CREATE FUNCTION concurrently(a int) RETURNS int IMMUTABLE BEGIN ATOMIC SELECT a AS end; END",
        *("CREATE INDEX ON note (concurrently(id))", ADD),
    ],
    "unknown words": [
        *("BEGIN 'now'", "START", "BEGIN", ADD, "COMMIT LATER", "COMMIT", "BEGIN", 'ROLLBACK "it"', "ROLLBACK"),
        *("BEGIN", "BEGIN READ ONLY", ADD, "BEGIN", "ROLLBACK", "; BEGIN", ADD, "; COMMIT;", "", ";"),
    ],
    "several statements": [
        *(f"BEGIN READ ONLY; {ADD}; COMMIT", "ROLLBACK", f"BEGIN; {ADD}; COMMIT AND CHAIN", ADD, "ROLLBACK"),
        *(f"{ADD}; COMMIT; {ADD}; SELECT 1 / 0", f"{ADD}; ROLLBACK; {ADD}", f"{ADD}; BEGIN; {ADD}", "ROLLBACK"),
        *(f"{ADD}; SAVEPOINT s", f"{ADD}; COMMIT AND CHAIN", f"{ADD}; COMMIT; SELECT FROM FROM"),
        *("BEGIN", f"BEGIN; {ADD}; COMMIT", "ROLLBACK", "BEGIN; SELECT 1 / 0", f"ROLLBACK; {ADD}"),
    ],
    "discarded state": [
        *(ADD, "DISCARD SEQUENCES", "SELECT lastval()", ADD, "DISCARD ALL", "SELECT lastval()"),
        *("LISTEN news", "PREPARE pinning AS SELECT", "DISCARD ALL", "SELECT pg_listening_channels()"),
    ],
    "queries that create tables": [
        "EXPLAIN ANALYZE CREATE TABLE a AS SELECT 1",
        "EXPLAIN (ANALYZE, COSTS off) SELECT 2 INTO b",
        "EXPLAIN ANALYZE VERBOSE CREATE MATERIALIZED VIEW c AS SELECT 3",
        "EXPLAIN CREATE TABLE d AS SELECT 4",
        "(SELECT 5 INTO e)",
        "(SELECT 6 INTO f) UNION SELECT 7",
    ],
    "views without data": [
        "CREATE MATERIALIZED VIEW total AS SELECT count(*) FROM note WITH NO DATA",
        *("TABLE total", "REFRESH MATERIALIZED VIEW total", "TABLE total"),
        *("REFRESH MATERIALIZED VIEW total WITH NO DATA", "ALTER MATERIALIZED VIEW total RENAME TO other"),
    ],
    "a trigger that refreshes a view": [
        "CREATE MATERIALIZED VIEW total AS SELECT count(*) FROM note; CREATE UNIQUE INDEX ON total (count)",
        *(trigger("REFRESH MATERIALIZED VIEW total"), ADD, ADD, "TABLE total"),
        *("BEGIN", ADD, "SAVEPOINT s", ADD, "ROLLBACK TO s", "COMMIT", "DROP FUNCTION react CASCADE"),
        *(trigger("REFRESH MATERIALIZED VIEW CONCURRENTLY total"), ADD, ADD),
    ],
    "a trigger that the statement does not name": [
        "CREATE TABLE parted (id int REFERENCES note ON DELETE CASCADE) PARTITION BY LIST (id)",
        "CREATE TABLE part PARTITION OF parted DEFAULT; CREATE VIEW seen AS TABLE parted",
        "CREATE MATERIALIZED VIEW total AS SELECT count(*) FROM part",
        trigger("REFRESH MATERIALIZED VIEW total", "TRIGGER react AFTER INSERT OR DELETE ON part FOR EACH ROW"),
        *(ADD, "INSERT INTO parted VALUES (1)", "TABLE total", "INSERT INTO seen VALUES (1)", "TABLE total"),
        *("DELETE FROM note", "TABLE total"),
    ],
    "a deferred trigger": [
        "CREATE MATERIALIZED VIEW total AS SELECT count(*) FROM note",
        trigger("REFRESH MATERIALIZED VIEW total", DEFERRED),
        *(ADD, "TABLE total", "BEGIN", ADD, "SET CONSTRAINTS ALL IMMEDIATE", "COMMIT", "TABLE total"),
    ],
    "a trigger that truncates": [
        *("CREATE TABLE copied (id int)", trigger("TRUNCATE copied; INSERT INTO copied TABLE note"), ADD, ADD),
    ],
    "a trigger with a temporary table": [
        trigger("CREATE TEMP TABLE t (a text PRIMARY KEY); COMMENT ON TABLE t IS 'scratch'; DROP TABLE t"),
        *(ADD, ADD),
    ],
    "code that changes other catalogs": [
        "DO $$ BEGIN ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC; END $$",
        "DO $$ BEGIN CREATE CAST (note AS int) WITH INOUT; END $$",
        "DO $$ BEGIN CREATE OPERATOR <+> (FUNCTION = int4pl, LEFTARG = int, RIGHTARG = int); END $$",
        "CREATE MATERIALIZED VIEW total AS SELECT 1; CREATE TABLE dropped ()",
        "DO $$ BEGIN ALTER MATERIALIZED VIEW total RENAME TO other; END $$",
        "DO $$ BEGIN DROP TABLE dropped; END $$",
    ],
    "code that makes the transaction read-only": [
        *("BEGIN", ADD, "DO $$ BEGIN SET TRANSACTION READ ONLY; END $$", MODES, "COMMIT"),
        *("BEGIN", "DO $$ BEGIN SET TRANSACTION READ ONLY; END $$", ADD, "COMMIT"),
    ],
}


def outcome(cursor, sql):
    """Return the rows of each statement, or the SQLSTATE."""
    try:
        cursor.execute(sql)
        found = [cursor.fetchall() if cursor.description else None]
        while cursor.nextset():
            found.append(cursor.fetchall() if cursor.description else None)
    except (DatabaseError, psycopg.Error) as error:
        return getattr(error.__cause__ or error, "sqlstate", error)
    return None if sql.startswith("EXPLAIN") else found


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_script_ends_as_on_the_stock_backend(django_db_blocker, name):
    with (
        django_db_blocker.unblock(),
        closing(PostgreSQLBackendCluster(2, TABLES)) as cluster,
        connect(settings(2, TABLES)) as stock,
    ):
        follower = cluster.hosts[1].connection
        for sql in SCRIPTS[name]:
            with follower.cursor() as cursor:
                assert outcome(cursor, sql) == outcome(stock.cursor(), sql), sql
            assert follower.connection.info.transaction_status == stock.info.transaction_status, sql
        cluster.assert_equal()
        for host in cluster.hosts:
            assert host.replica.connection.execute(STATE).fetchall() == stock.execute(STATE).fetchall()


def test_a_trigger_of_copy_may_refresh_a_view_but_not_change_the_schema(django_db_blocker):
    def copy(row):
        with follower.connection.cursor() as cursor, cursor.copy("COPY note FROM STDIN") as rows:
            rows.write_row([row])

    with django_db_blocker.unblock(), closing(PostgreSQLBackendCluster(2, TABLES)) as cluster:
        follower = cluster.hosts[1]
        follower.run("CREATE MATERIALIZED VIEW total AS SELECT count(*) FROM note")
        follower.run(trigger("REFRESH MATERIALIZED VIEW total; IF 2 IN (TABLE note) THEN CREATE TABLE t (); END IF"))
        copy(1)
        with pytest.raises(NotReplicable, match="changed the schema"):
            copy(2)
        assert follower.run("TABLE total") == [(1,)]
        cluster.assert_equal()
