"""A host that repeats a schema statement ends with the primary's result, or the statement is refused.

Rules: same definitions, the origin's rows. The site's role only owns the databases, as in the guide.
"""

import re
from contextlib import closing

import pytest
from django.db import transaction

from raftlog.exceptions import NotReplicable
from tests.backends import postgresql
from tests.backends.postgresql.jobs import ADD_JOB, JOBS, cluster, in_block, on_follower

pytestmark = pytest.mark.postgresql

__all__ = ["cluster"]  # the fixture

ALL_TABLES = "SELECT string_agg(tablename, ',') FROM pg_tables WHERE schemaname = 'public'"


@pytest.mark.long("variants")
@pytest.mark.parametrize(
    "sql",
    [
        in_block("CREATE TABLE archive (job int); DELETE FROM job WHERE is_done"),
        in_block("CREATE TABLE archive (job int); UPDATE job SET is_done = NOT is_done"),
        in_block("CREATE TABLE archive (job int); INSERT INTO archive SELECT id FROM job"),
        in_block("CREATE TABLE archive (job int); INSERT INTO job (is_done) SELECT is_done FROM job"),
        in_block("EXECUTE format('CREATE VIEW counted AS SELECT %s AS n', (SELECT count(*) FROM job))"),
        in_block("IF (SELECT count(*) FROM job) = 2 THEN CREATE TABLE archive (job int); END IF"),
        "CREATE TABLE archive AS TABLE job",
        "CREATE TABLE archive AS SELECT * FROM job WHERE id > 2",
        "CREATE TABLE archive AS WITH done AS (DELETE FROM job WHERE is_done RETURNING id) TABLE done",
        "CREATE MATERIALIZED VIEW total AS SELECT count(*) FROM job",
    ],
)
def test_a_statement_does_not_meet_a_row_that_was_committed_beside_it(cluster, sql):
    one, other = cluster.hosts
    with transaction.atomic(one.alias):
        one.run(sql)
        ((key,),) = other.run(f"{ADD_JOB} RETURNING id")
    assert on_follower(cluster, f"SELECT is_done FROM job WHERE id = {key}") == [(True,)]


def test_code_that_changes_the_schema_gives_the_primarys_keys_and_random_values(cluster):
    one, _ = cluster.hosts
    one.run("CREATE TABLE token (id serial PRIMARY KEY, value uuid DEFAULT gen_random_uuid())")
    one.run("SELECT nextval('token_id_seq')")
    one.run(in_block("CREATE TABLE extra (n int); INSERT INTO token DEFAULT VALUES; INSERT INTO token DEFAULT VALUES"))
    assert on_follower(cluster, "TABLE token") == one.run("TABLE token")

    cluster.elect(cluster.hosts[1])
    one.run("INSERT INTO token DEFAULT VALUES")  # the new primary's sequence is past those keys


def test_later_steps_of_a_migration_find_the_values_that_the_primary_has_computed(cluster):
    one, _ = cluster.hosts
    one.run("CREATE TABLE task (id serial PRIMARY KEY, job_id int); INSERT INTO task (job_id) SELECT id FROM job")
    with transaction.atomic(one.alias):
        one.run("ALTER TABLE job ADD uid uuid NOT NULL UNIQUE DEFAULT gen_random_uuid()")
        one.run("ALTER TABLE task ADD job_uid uuid")
        one.run("UPDATE task SET job_uid = (SELECT uid FROM job WHERE job.id = job_id)")
        one.run("ALTER TABLE task ADD FOREIGN KEY (job_uid) REFERENCES job (uid)")
    assert on_follower(cluster, "SELECT count(*) FROM task JOIN job ON uid = job_uid") == [(2,)]


def test_a_trigger_that_names_a_partition_after_a_new_key_is_refused(cluster):
    one, _ = cluster.hosts
    one.run(
        """CREATE TABLE document (job int) PARTITION BY LIST (job);
        CREATE FUNCTION add_partition() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            EXECUTE format('CREATE TABLE document_%1$s PARTITION OF document FOR VALUES IN (%1$s)', NEW.id);
            RETURN NULL;
        END $$;
        CREATE TRIGGER add_partition AFTER INSERT ON job FOR EACH ROW EXECUTE FUNCTION add_partition()"""
    )
    with pytest.raises(NotReplicable, match=r"differently each time it runs \(table public.document_"):
        one.run(ADD_JOB)

    one.run("INSERT INTO job VALUES (70, false)")  # with a given key, the trigger does the same on every host
    one.run("INSERT INTO document VALUES (70)")
    assert on_follower(cluster, "TABLE document_70") == [(70,)]


@pytest.mark.long("variants")
@pytest.mark.parametrize(
    "sql",
    [
        "ALTER TABLE job ADD n int DEFAULT pg_temp.one()",
        "ALTER TABLE job ADD n int DEFAULT nextval('counter')",
        "ALTER TABLE job ADD n scratch",
        in_block("EXECUTE 'ALTER TABLE job ADD CHECK (id >= pg_' || 'temp.one())'"),
    ],
)
def test_a_definition_that_depends_on_a_temporary_object_is_refused(cluster, sql):
    one, _ = cluster.hosts
    one.run("CREATE TEMPORARY SEQUENCE counter")
    one.run("CREATE TEMPORARY TABLE scratch (n int)")
    one.run("CREATE FUNCTION pg_temp.one() RETURNS int LANGUAGE sql AS 'SELECT 1'")
    with pytest.raises(NotReplicable, match="temporary object"):
        one.run(sql)


def test_the_body_of_a_function_may_name_a_temporary_table(cluster):
    one, _ = cluster.hosts
    one.run("CREATE TEMPORARY TABLE scratch (n int)")
    one.run("CREATE FUNCTION total() RETURNS bigint LANGUAGE sql AS 'SELECT sum(n) FROM scratch'")
    assert on_follower(cluster, "SELECT to_regproc('total')::text") == [("total",)]


@pytest.mark.long("variants")
@pytest.mark.parametrize(
    "sql",
    [
        "DROP SCHEMA public CASCADE",
        "ALTER SCHEMA public RENAME TO earlier",
        in_block("DROP SCHEMA public CASCADE"),
        in_block("EXECUTE 'DROP SCHEMA raft' || 'log CASCADE'"),
        in_block(f"EXECUTE 'DROP TABLE ' || ({ALL_TABLES})"),
        in_block(f"EXECUTE 'TRUNCATE ' || ({ALL_TABLES})"),
    ],
)
def test_a_superusers_statement_that_would_remove_raftlogs_own_objects_is_refused(hosts, sql):
    one, other = hosts
    with pytest.raises(NotReplicable, match="raftlog's own"):
        one.run(sql)
    other.run("INSERT INTO worded VALUES ('a', 1)")
    assert one.run("TABLE worded") == [("a", 1)]


def test_an_owner_cannot_drop_all_that_it_owns(cluster):
    with pytest.raises(NotReplicable, match="raftlog's own"):
        cluster.hosts[0].run("DROP OWNED BY CURRENT_USER CASCADE")


@pytest.mark.long("variants")
@pytest.mark.parametrize(
    ("sql", "alarm"),
    [
        ("EXECUTE format('CREATE TABLE %I ()', current_database())", r"table public.raftlog_test_\w+ is missing here"),
        (
            "EXECUTE format('ALTER TABLE job ADD origin text DEFAULT %L', current_database())",
            "default of public.job.origin has another definition here",
        ),
        (
            "CREATE TABLE extra (n int); IF current_database() ~ '1$' THEN CREATE INDEX by_n ON extra (n); END IF",
            "index public.by_n was created or changed only here",
        ),
        (
            "CREATE TABLE extra (n int); IF current_database() ~ '0$' THEN ALTER TABLE job DROP is_done; END IF",
            "column public.job.is_done was not dropped here",
        ),
    ],
)
def test_a_host_that_gets_another_definition_names_it(django_db_blocker, sql, alarm):
    with django_db_blocker.unblock(), closing(postgresql.PostgreSQLBackendCluster(2, JOBS)) as cluster:
        primary, follower = cluster.hosts
        primary.run(in_block(sql))
        follower.catch_up()
        assert primary.alarms == []
        (summary,) = follower.alarms
        assert re.search(alarm, summary), summary
