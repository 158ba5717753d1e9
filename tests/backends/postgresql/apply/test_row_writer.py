"""A follower accepts every row that the primary has accepted, at about the same cost.

Rules: net changes, repeated checks.
"""

import random
from contextlib import closing, suppress

import pytest
from django.db import models, transaction
from django.test.utils import isolate_apps

from raftlog.apply.metadata.table_names import names_in_feed
from raftlog.apply.modes import Mode, RetryBatch
from raftlog.apply.transactions import step_builder
from raftlog.apply.transactions.results import ApplyStatus
from raftlog.apply.transactions.write_set import decode_write_set
from raftlog.backends.postgresql.apply import check_constraints
from raftlog.backends.postgresql.catalog.table_schema import Schema
from raftlog.backends.postgresql.table_reader import TableReader
from raftlog.operations.divergence.table_reader import COMPUTED
from raftlog.sql import large_statements
from tests.backends import postgresql
from tests.backends.postgresql.ordinary_roles import ordinary_cluster

pytestmark = pytest.mark.postgresql

# True on the primary, whose database is number 0. It stands for a condition that reads the clock.
ON_PRIMARY = "current_database() LIKE '%\\_0'"
CONSTRAINTS = """
SELECT conrelid::regclass::text, contypid::regtype::text, conname, pg_get_constraintdef(oid), conislocal, coninhcount,
    obj_description(oid, 'pg_constraint')
FROM pg_constraint WHERE connamespace = 'public'::regnamespace ORDER BY 1, 2, 3"""

# The schema, and then the transactions.
CASES = {
    "a generated column whose domain forbids NULL": (
        "CREATE DOMAIN amount AS int NOT NULL; "
        "CREATE TABLE t (id int PRIMARY KEY, net int, gross amount GENERATED ALWAYS AS (net + 5) STORED)",
        "INSERT INTO t VALUES (1, 100)",
        "INSERT INTO t VALUES (2, 1), (3, 1)",
        "UPDATE t SET net = net + 1",
        "ALTER TABLE t ADD drawn float DEFAULT random()",
    ),
    "NULL in a domain that forbids it": (
        "CREATE DOMAIN amount AS int NOT NULL; CREATE TABLE t (id int PRIMARY KEY, n amount)",
        "INSERT INTO t VALUES (1, (SELECT n FROM t))",
        "UPDATE t SET id = 2",
    ),
    "old values violate a domain": (
        "CREATE DOMAIN small AS int; CREATE TYPE pair AS (a small, b int); "
        "CREATE TABLE t (id small PRIMARY KEY, n small, note text UNIQUE); CREATE TABLE copy (inside pair[]); "
        "INSERT INTO t VALUES (50, 50), (60, 60); ALTER DOMAIN small ADD CONSTRAINT low CHECK (VALUE < 9) NOT VALID; "
        "COMMENT ON CONSTRAINT low ON DOMAIN small IS 'since May'",
        "UPDATE t SET note = 'x' WHERE id = 50",
        "UPDATE t SET note = id::text",
        "INSERT INTO copy SELECT ARRAY[ROW(n, 1)::pair] FROM t",
        "DELETE FROM t WHERE id = 60",
    ),
    "a check with another result": (
        f"CREATE TABLE t (id int PRIMARY KEY, n int CHECK (n > 0), CONSTRAINT here CHECK ({ON_PRIMARY})); "
        "COMMENT ON CONSTRAINT here ON t IS 'it''s 100%'",
        "INSERT INTO t VALUES (1, 1)",
        "INSERT INTO t SELECT g, 1 FROM generate_series(2, 40) AS g",
        "UPDATE t SET n = 2",
        "ALTER TABLE t ADD drawn float DEFAULT random()",
    ),
    "a domain's check with another result": (
        f"CREATE DOMAIN here AS int CHECK ({ON_PRIMARY}); CREATE TABLE t (id here PRIMARY KEY)",
        "INSERT INTO t VALUES (1)",
        "UPDATE t SET id = 2",
    ),
    "inherited checks with another result": (
        f"CREATE TABLE t (id int CONSTRAINT here CHECK ({ON_PRIMARY})) PARTITION BY LIST (id); "
        "CREATE TABLE one PARTITION OF t FOR VALUES IN (1); CREATE TABLE other PARTITION OF t DEFAULT; "
        f"CREATE TABLE base (id int CONSTRAINT twice CHECK ({ON_PRIMARY})); "
        f"CREATE TABLE heir (CONSTRAINT twice CHECK ({ON_PRIMARY})) INHERITS (base)",
        "INSERT INTO t VALUES (1), (2)",
        "INSERT INTO heir VALUES (1)",
    ),
    "a check that reads another table, and raises an error": (
        "CREATE TABLE allowed (id int); CREATE FUNCTION is_allowed(int) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS "
        "'BEGIN ASSERT $1 IN (TABLE allowed); RETURN true; END'; CREATE TABLE t (id int CHECK (is_allowed(id)))",
        "INSERT INTO allowed VALUES (1); INSERT INTO t VALUES (1); DELETE FROM allowed",
    ),
    "new checks with another result": (
        "CREATE DOMAIN d AS int; CREATE TABLE t (id d); CREATE TABLE heir () INHERITS (t); INSERT INTO heir VALUES (1)",
        f"ALTER TABLE t ADD CONSTRAINT first CHECK ({ON_PRIMARY}); -- the end",
        f'ALTER TABLE t ADD CONSTRAINT "Second" CHECK ({ON_PRIMARY}) NOT VALID',
        'ALTER TABLE IF EXISTS public.t VALIDATE CONSTRAINT "Second"',
        f"ALTER DOMAIN d ADD CHECK ({ON_PRIMARY})",
    ),
    "a deferrable key": (
        "CREATE TABLE t (id int PRIMARY KEY DEFERRABLE INITIALLY DEFERRED, n int); "
        "INSERT INTO t VALUES (1, 1), (2, 2), (3, 2)",
        "UPDATE t SET id = 3 - id WHERE id < 3",
        "UPDATE t SET id = id + 1",
        "UPDATE t SET id = 7; UPDATE t SET n = 5 WHERE n = 1; CREATE TABLE barrier (); "
        "DELETE FROM t WHERE ctid = (SELECT min(ctid) FROM t WHERE n = 2); UPDATE t SET id = n",
    ),
    "unique values are swapped": (
        "CREATE TABLE t (id int PRIMARY KEY, u int UNIQUE, n int); INSERT INTO t VALUES (1, 1, 0), (2, 2, 0)",
        "UPDATE t SET u = NULL WHERE id = 1; UPDATE t SET u = 1, n = 1 WHERE id = 2; UPDATE t SET u = 2 WHERE id = 1",
        "UPDATE t SET id = -id; UPDATE t SET id = 3 + id",
    ),
    "identity columns": (
        "CREATE TABLE t (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, n int GENERATED ALWAYS AS IDENTITY); "
        "INSERT INTO t SELECT FROM generate_series(1, 30)",
        "UPDATE t SET id = DEFAULT WHERE id = 1",
        "UPDATE t SET n = DEFAULT WHERE id = 2",
        "UPDATE t SET n = DEFAULT",
    ),
    "rows are changed by a computed key": (
        "CREATE TABLE t (n int); INSERT INTO t VALUES (1), (2)",
        "ALTER TABLE t ADD id uuid PRIMARY KEY DEFAULT gen_random_uuid(); UPDATE t SET n = n + 1",
    ),
    "no key": (
        "CREATE TYPE mood AS ENUM ('a', 'b'); CREATE DOMAIN feeling AS mood; "
        "CREATE TABLE t (n numeric, f feeling, j json, a int[], b box, c char(3), r regclass, v varchar(5)); "
        "CREATE INDEX ON t (f, n)",
        "INSERT INTO t SELECT n, 'a', '{}', '{1,NULL}', '(1,1),(0,0)', 'x', 0, '' "
        "FROM unnest('{1,1,1.0,2}'::numeric[]) n",
        "UPDATE t SET f = 'b' WHERE ctid = '(0,1)'",
        "INSERT INTO t DEFAULT VALUES; INSERT INTO t DEFAULT VALUES",
        "UPDATE t SET n = n + 1, v = 'NULL'",
        "DELETE FROM t WHERE n::text = '2.0'",
    ),
    "an array as the key": (
        "CREATE TABLE t (id int[] PRIMARY KEY, n int)",
        "INSERT INTO t VALUES ('{1,2}', 1), ('{}', 2)",
        "UPDATE t SET id = id || n",
    ),
    "no stored column": (
        "CREATE TABLE t (one int GENERATED ALWAYS AS (1) STORED)",
        "INSERT INTO t SELECT FROM generate_series(1, 3)",
        "DELETE FROM t WHERE ctid = '(0,2)'",
    ),
    "a key whose operator is outside the search path": (
        "CREATE SCHEMA hidden; CREATE EXTENSION ltree SCHEMA hidden; "
        "CREATE TABLE t (id hidden.ltree PRIMARY KEY, n int)",
        "INSERT INTO t VALUES ('a.b', 1)",
        "UPDATE t SET n = 2",
    ),
}


def pipelining(applier):
    """Return a replacement for apply_and_commit() that first tries a single message, as a node does."""
    apply_and_commit = applier.apply_and_commit

    def apply(index, body):
        write_set = decode_write_set(body)
        if not write_set.needs_own_transaction:
            with suppress(RetryBatch):
                with applier.pipelined():
                    report = applier.apply(index, write_set, Mode.TOGETHER)
                    applier.versions.write(applier.versions.close(index))
                applier.end_pipelining()
                return report
        return apply_and_commit(index, body)

    return apply


class Hosts(postgresql.PostgreSQLBackendCluster):
    """A primary, and a follower for each way to apply an entry."""

    def __init__(self, schema):
        super().__init__(3, schema)
        applier = self.hosts[2].replica.applier
        applier.apply_and_commit = pipelining(applier)

    def commit(self, sql):
        with transaction.atomic(self.primary.name):
            self.primary.run(sql)
        for host in self.hosts:
            result = host.catch_up()
            assert result.kind is ApplyStatus.APPLIED, (sql, result)

    def same_answer(self, sql):
        first, *others = (host.replica.connection.execute(sql).fetchall() for host in self.hosts)
        assert others == [first, first]
        return first


@pytest.fixture(autouse=True)
def unblocked(django_db_blocker):
    with django_db_blocker.unblock():
        yield


def test_a_copy_with_a_dangling_reference_follows_the_validation_of_its_foreign_key():
    with ordinary_cluster(2) as cluster:
        primary, copy = cluster.hosts
        primary.run("CREATE TABLE p (id int PRIMARY KEY); CREATE TABLE t (id int CONSTRAINT known REFERENCES p)")
        copy.catch_up()
        for admin in cluster.admins:  # as in an adopted database
            admin.execute("SET raftlog.capture = off; SET session_replication_role = replica")
            admin.execute("INSERT INTO t VALUES (404)")
        with copy.replica.connection.transaction():  # as in the installation of a snapshot
            cursor = copy.replica.connection.execute("ALTER TABLE t DROP CONSTRAINT known")
            dumped = "ALTER TABLE t ADD CONSTRAINT known FOREIGN KEY (id) REFERENCES p"
            check_constraints.restore_foreign_key(cursor, dumped)
        is_valid = "SELECT convalidated FROM pg_constraint WHERE conname = 'known'"
        assert [admin.execute(is_valid).fetchone() for admin in cluster.admins] == [(True,), (False,)]

        primary.run("ALTER TABLE t VALIDATE CONSTRAINT known")
        assert (copy.catch_up().kind, copy.alarms) == (ApplyStatus.APPLIED, [])


@pytest.mark.long("variants")
@pytest.mark.parametrize("name", CASES)
def test_followers_accept_what_the_primary_has_accepted(name, monkeypatch):
    monkeypatch.setattr(large_statements, "LARGE_ROWS", 20)
    schema, *transactions = CASES[name]
    with closing(Hosts(schema)) as hosts:
        for sql in transactions:
            hosts.commit(sql)
        hosts.assert_equal()
        hosts.same_answer(CONSTRAINTS)


def test_any_name_can_be_written_and_scanned():
    tables = ['"a.b"', "a.b", '"top%band"', '"50% ""off"".\\"."%s {0}"']
    with closing(Hosts('CREATE SCHEMA a; CREATE SCHEMA "50% ""off"".\\"; CREATE DOMAIN "%d" AS int')) as hosts:
        for number, table in enumerate(tables):
            key = "PRIMARY KEY" if number % 2 else ""
            hosts.commit(
                f'CREATE TABLE {table} ("%(id)s" "%d" {key}, "growth %" int, raftlog_row text); '
                f'CREATE INDEX ON {table} (("growth %" % 2)); INSERT INTO {table} VALUES (1, 1)'
            )
            hosts.commit(f'INSERT INTO {table} VALUES (2, 2), (3, 3); UPDATE {table} SET "growth %" = {number}')
            hosts.commit(f'DELETE FROM {table} WHERE "%(id)s" = 2')
        hosts.assert_equal()
        reader = TableReader(hosts.hosts[1].replica.connection.info.get_parameters())
        with closing(reader), reader.snapshot() as snapshot:
            found = []
            for name in snapshot.tables():
                first, last = snapshot.images(name, None, None, 9)
                assert snapshot.image(name, snapshot.key_of(name, last)) == list(last)
                (computed,) = snapshot.images(name + COMPUTED, snapshot.key_of(name, first), None, 9)
                found.append(computed)
        assert sorted(found) == [("3", str(number), None, str(number % 2)) for number in range(len(tables))]


@isolate_apps("raftlog")
def test_the_feed_of_a_model_follows_a_table_whose_name_has_a_dot():
    class Sheet(models.Model):  # noqa: DJ008
        class Meta:
            app_label, db_table = "raftlog", "sheet.2024"

    assert Schema(None, "public").name("public", "sheet.2024") in names_in_feed(Sheet)


def test_raftlogs_tables_are_found_after_an_entry_under_another_search_path():
    with closing(Hosts("CREATE SCHEMA tenant")) as hosts:
        applier = hosts.hosts[1].replica.applier
        close, paths = applier.versions.close, []

        def note_path_and_close(index):
            paths.append(applier.cursor.execute("SELECT current_schemas(false)").fetchone()[0])
            return close(index)

        applier.versions.close = note_path_and_close
        hosts.commit("SET LOCAL search_path = tenant; CREATE TABLE orders (id int PRIMARY KEY)")
        hosts.commit("SET LOCAL search_path = tenant; INSERT INTO orders VALUES (1)")
        assert paths == [["public"], ["public"]]
        assert hosts.same_answer("TABLE tenant.orders") == [(1,)]


@pytest.mark.long("variants")
@pytest.mark.parametrize("key", ["", "PRIMARY KEY", "PRIMARY KEY DEFERRABLE INITIALLY DEFERRED"])
def test_random_transactions_have_the_same_net_effect_wherever_their_parts_end(key, monkeypatch):
    monkeypatch.setattr(step_builder, "PART_BYTES", 1_000)
    source = random.Random(key)
    statements = [
        "INSERT INTO t VALUES ({}, {}, {})",
        "UPDATE t SET id = {} WHERE id = {}",
        "UPDATE t SET u = nullif({}, 0) WHERE id = {}",
        "UPDATE t SET n = {} WHERE id <= {}",
        "DELETE FROM t WHERE id = {} AND n <= {}",
    ]
    attempt = "BEGIN {}; EXCEPTION WHEN unique_violation THEN END;"
    without_duplicates = "DELETE FROM t WHERE ctid NOT IN (SELECT min(ctid) FROM t GROUP BY id);" if key else ""
    with closing(Hosts(f"CREATE TABLE t (id int {key}, u int UNIQUE, n int)")) as hosts:
        for _ in range(12):
            chosen = source.choices(statements, k=source.choice([2, 10, 40]))
            body = " ".join(attempt.format(sql.format(*source.choices(range(5), k=3))) for sql in chosen)
            hosts.commit(f"DO $$ BEGIN {body} {without_duplicates} END $$")
            hosts.same_answer("SELECT * FROM t ORDER BY 1, 2, 3")


def work(host, run):
    """Return how often a follower scans the table t, and how many of its rows it reads."""
    connection = host.replica.connection
    counts = "SELECT seq_scan + idx_scan, seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables WHERE relname = 't'"
    connection.execute("SELECT pg_stat_force_next_flush()")
    before = connection.execute(counts).fetchone()
    run()
    connection.execute("SELECT pg_stat_force_next_flush()")
    return [after - first for first, after in zip(before, connection.execute(counts).fetchone(), strict=True)]


@pytest.mark.parametrize("constraints", ["", ", PRIMARY KEY (n), UNIQUE (id)"])
def test_a_statement_is_applied_with_a_few_scans_even_if_a_trigger_writes_between_its_rows(constraints):
    schema = f"""
        CREATE TABLE t (id int, n int {constraints}); CREATE INDEX ON t (id); CREATE TABLE audit (id int);
        INSERT INTO t SELECT g, g FROM generate_series(1, 2000) AS g; ANALYZE t;
        CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog
        AS 'BEGIN INSERT INTO public.audit VALUES (OLD.id); RETURN coalesce(NEW, OLD); END';
        CREATE TRIGGER audit BEFORE UPDATE OR DELETE ON t FOR EACH ROW EXECUTE FUNCTION audit()"""
    with closing(Hosts(schema)) as hosts:
        follower = hosts.hosts[1]
        for sql in ("UPDATE t SET id = -id WHERE id > 1700", "DELETE FROM t WHERE id < 0"):
            _, rows = work(follower, lambda sql=sql: hosts.commit(sql))
            assert rows <= 2 * 2000
            assert len(decode_write_set(hosts.entries[-1]).steps) <= 5
        assert work(follower, lambda: hosts.commit("UPDATE t SET n = 0 WHERE id = 5"))[1] <= 5
        hosts.assert_equal()


def test_an_ordinary_owner_keeps_a_violated_check_as_not_valid():
    role = "raftlog_test_check_owner"
    schema = f"""
        DO $$ BEGIN CREATE ROLE {role}; EXCEPTION WHEN duplicate_object OR unique_violation THEN END $$;
        CREATE TABLE t (id int CONSTRAINT fails CHECK (id > 0 OR now() IS NULL)
            CONSTRAINT holds CHECK (now() > 'epoch'));
        GRANT USAGE ON SCHEMA public TO {role}; ALTER TABLE t OWNER TO {role}"""
    with postgresql.connect(postgresql.settings(0, schema)) as raw, raw.transaction():
        raw.execute(f"SET LOCAL ROLE {role}")
        with check_constraints.suspended(raw.cursor(), raw.execute("SELECT 't'::regclass::oid").fetchone()):
            raw.execute("INSERT INTO t VALUES (0)")
        found = raw.execute("SELECT conname, convalidated FROM pg_constraint WHERE conrelid = 't'::regclass ORDER BY 1")
        assert found.fetchall() == [("fails", False), ("holds", True)]
