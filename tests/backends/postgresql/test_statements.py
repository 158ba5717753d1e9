"""PostgreSQL says what a statement does, whatever its text holds: comments, several statements, functions, settings.

Rule: observed effects.
"""

import pytest
from django.db import DatabaseError, transaction

from tests.backends.postgresql.single_host import database

pytestmark = pytest.mark.postgresql

__all__ = ["database"]  # the fixture


def test_comments_of_tracing_tools_change_nothing(database):
    def trace(execute, sql, params, many, context):
        return execute(f"/* a; /* INSERT */ */ {sql} /*route='x; DROP'*/ -- COMMIT", params, many, context)

    with database.connection.execute_wrapper(trace):
        database.run("CREATE TABLE made (id int)")
        with transaction.atomic(database.alias):
            database.run("INSERT INTO worded VALUES ('a', 1)")
            with pytest.raises(DatabaseError), transaction.atomic(database.alias):
                database.run("INSERT INTO worded VALUES ('a', 2)")
            with transaction.atomic(database.alias):
                database.run("UPDATE worded SET n = 3")
        assert database.run("SELECT * FROM worded, made") == []
    assert database.run("SELECT * FROM worded") == [("a", 3)]


def test_functions_are_replayed_only_where_they_change_the_schema(database):
    """The other hosts get the rows that the functions wrote, so random values are identical everywhere."""
    database.run(
        "CREATE TABLE history (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), what text);"
        "CREATE PROCEDURE note(what text) LANGUAGE sql AS 'INSERT INTO history (what) VALUES (what)';"
        "CREATE FUNCTION noted(what text) RETURNS int LANGUAGE sql AS 'INSERT INTO history (what) VALUES (what); "
        "SELECT 1';"
        "CREATE FUNCTION add_part(name text) RETURNS int LANGUAGE plpgsql AS $$ BEGIN "
        "EXECUTE format('CREATE TABLE %I (a int)', name); RETURN 2; END $$"
    )
    for sql in ("CALL note('create')", "CALL note(%s)", "DO $$ BEGIN CALL note('ALTER TABLE'); END $$"):
        database.run(sql, *["drop"] * sql.count("%s"))
    assert database.run("SELECT noted('create table'), 5") == [(1, 5)]
    assert database.run("SELECT add_part('one')") == [(2,)]
    with transaction.atomic(database.alias):
        assert database.run("SELECT add_part(%s)", "two") == [(2,)]
        database.run("INSERT INTO two VALUES (1)")
        database.run("SELECT noted('inside')")
    assert database.run("SELECT count(*) FROM history") == [(5,)]
    assert database.run("SELECT a FROM two") == [(1,)]


def test_each_statement_that_writes_becomes_an_entry(database):
    before = len(database.entries)
    assert database.run("WITH made AS (INSERT INTO worded VALUES ('a', 1) RETURNING n) SELECT n FROM made") == [(1,)]
    database.run("EXPLAIN ANALYZE INSERT INTO worded VALUES ('b', 1)")
    assert len(database.entries) == before + 2
    database.run("DISCARD ALL")
    database.run("CREATE FUNCTION make() RETURNS void LANGUAGE sql AS 'CREATE TABLE made (a int)'")
    database.run("SELECT make()")
    assert len(database.entries) == before + 4


def test_settings_hold_until_their_transaction_ends(hosts):
    one, two = hosts
    one.run("INSERT INTO worded VALUES ('a', 1), ('b', 1)")
    query = "SELECT current_setting('x.l', true), current_setting('x.s', true), current_setting('x.u', true)"
    with transaction.atomic(one.alias):
        one.run("SET LOCAL x.l = 'local'")
        one.run("SELECT set_config(%s, 'set', true)", "x.s")
        with transaction.atomic(one.alias):
            one.run("SET x.u = 'session'")
        two.run("INSERT INTO parent (name) VALUES ('other')")
        one.catch_up()
        one.run("UPDATE worded SET n = 2 WHERE word = 'a'")
        assert one.run(query) == [("local", "set", "session")]
    assert one.run(query) == [("", "", "session")]


def test_a_write_with_a_setting_in_it_is_committed_once_and_without_an_error(hosts):
    one = hosts[0]
    with transaction.atomic(one.alias):
        one.run("INSERT INTO plain (a) VALUES (set_config('x.who', 'ann', true))")
    assert one.run("SELECT count(*) FROM plain WHERE a = 'ann'") == [(1,)]


def test_a_lasting_setting_keeps_the_value_that_it_got_in_the_transaction(hosts):
    one = hosts[0]
    with transaction.atomic(one.alias):
        one.run("SELECT set_config(%s, nextval('child_id_seq')::text, %s), set_config('x.l', 'a', true)", "x.n", False)
        one.run("SELECT pg_catalog.set_config('x.rows', (SELECT count(*) FROM plain)::text, false)")
        one.run("SET LOCAL x.n = 'local'; INSERT INTO plain (a) VALUES ('a')")
    query = "SELECT current_setting('x.n'), current_setting('x.rows'), current_setting('x.l')"
    assert one.run(query) == [("1", "0", "")]


def test_set_config_takes_casts_and_other_words_for_its_flag(hosts):
    one = hosts[0]
    query = "SELECT current_setting('x.a'), current_setting('x.b'), current_setting('x.c'), current_setting('x.d')"
    with transaction.atomic(one.alias):
        one.run("SELECT set_config('x.a', 'a', true::boolean), set_config('x.b', 'b', 'yes')")
        one.run("SELECT set_config(%s::text, %s::text, %s::bool), set_config('x.d', 'd', '0')", "x.c", "c", False)
        assert one.run(query) == [("a", "b", "c", "d")]
    assert one.run(query) == [("", "", "c", "d")]


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO plain (a) VALUES (set_config('x.who', 'ann', false))",
        "SELECT set_config('x.who', 'ann', 1 = 2)",
        "SELECT set_config('x.who', 'ann', false), set_config('x.who', 'bob', true)",
    ],
)
def test_a_lasting_setting_reaches_the_local_session_however_it_was_made(hosts, sql):
    with transaction.atomic(hosts[1].alias):
        hosts[1].run(sql)
    assert hosts[1].run("SHOW x.who") == [("ann",)]


def test_settings_of_one_transaction_are_not_sent_again_after_its_commit(hosts):
    """SET CONSTRAINTS would fail then, since the constraint is gone. Django removes a foreign key in this way."""
    one = hosts[0]
    name = "child_parent_id_fkey"
    with transaction.atomic(one.alias):
        one.run(f"SET CONSTRAINTS {name} IMMEDIATE; ALTER TABLE child DROP CONSTRAINT {name}")
    assert one.run(f"SELECT 1 FROM pg_constraint WHERE conname = '{name}'") == []


def test_each_kind_of_trigger_fires_as_it_does_without_raftlog(database):
    """ENABLE ALWAYS fires only where the transaction runs. ENABLE REPLICA fires nowhere."""
    database.run(
        "CREATE TABLE audit (id int GENERATED ALWAYS AS IDENTITY, what text);"
        "CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN "
        "INSERT INTO audit (what) VALUES (TG_NAME); RETURN NEW; END $$;"
        + "".join(
            f"CREATE TRIGGER {name} AFTER INSERT ON worded FOR EACH ROW EXECUTE FUNCTION note();"
            f"ALTER TABLE worded {way} TRIGGER {name};"
            for name, way in (("a", "ENABLE ALWAYS"), ("b", "ENABLE REPLICA"), ("c", "ENABLE"), ("d", "DISABLE"))
        )
        + "CREATE RULE e AS ON DELETE TO worded DO ALSO INSERT INTO audit (what) VALUES ('e');"
        "ALTER TABLE worded ENABLE ALWAYS RULE e"
    )
    database.run("INSERT INTO worded VALUES ('x', 1)")
    database.run("DELETE FROM worded")
    assert database.run("SELECT what FROM audit ORDER BY id") == [("a",), ("c",), ("e",)]


def test_a_trigger_may_make_the_table_for_its_rows(database):
    """Projects made partitions in this way before PostgreSQL had them."""
    database.run(
        "CREATE TABLE measured (day int, n int);"
        "CREATE FUNCTION sort() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN "
        "EXECUTE format('CREATE TABLE IF NOT EXISTS measured_%s (LIKE measured)', NEW.day);"
        "EXECUTE format('INSERT INTO measured_%s SELECT $1.*', NEW.day) USING NEW; RETURN NULL; END $$;"
        "CREATE TRIGGER sort BEFORE INSERT ON measured FOR EACH ROW EXECUTE FUNCTION sort()"
    )
    database.run("INSERT INTO measured VALUES (1, 10), (2, 20)")
    with transaction.atomic(database.alias):
        for day in (2, 3):
            database.run("INSERT INTO measured VALUES (%s, 30)", day)
    found = "SELECT * FROM measured_1 UNION ALL SELECT * FROM measured_2 UNION ALL SELECT * FROM measured_3"
    assert database.run(found) == [(1, 10), (2, 20), (2, 30), (3, 30)]


@pytest.mark.long("variants")
@pytest.mark.parametrize(
    "sql",
    [
        "ALTER TABLE worded ADD CHECK (word = current_setting('app.tenant', true))",
        "ALTER TABLE worded ADD CHECK (word = tenant())",
        "CREATE INDEX ON worded (n) WHERE word = tenant()",
    ],
)
def test_a_constraint_or_index_that_needs_a_setting_of_the_session_is_refused(hosts, sql):
    """Otherwise the other hosts could not apply the next row."""
    one, other = hosts
    one.run("SET app.tenant = 'a'")
    one.run("CREATE FUNCTION tenant() RETURNS text IMMUTABLE AS $$SELECT current_setting('app.tenant')$$ LANGUAGE sql")
    with pytest.raises(DatabaseError, match="needs a setting of the database session"):
        one.run(sql)
    one.run("ALTER TABLE worded ALTER word SET DEFAULT tenant()")
    one.run("CREATE POLICY own ON worded USING (word = tenant())")
    one.run("CREATE VIEW own AS SELECT tenant(); DROP VIEW own")
    one.run("INSERT INTO worded (n) VALUES (1)")
    other.catch_up()
    assert other.run("TABLE worded") == [("a", 1)]
