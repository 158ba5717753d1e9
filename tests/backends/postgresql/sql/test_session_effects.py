"""What the text of a statement or function shows about its session."""

import pytest

from raftlog.backends.postgresql.sql.session_effects import Effect, of_stored_code
from raftlog.backends.postgresql.sql.statements import describe

pytestmark = pytest.mark.postgresql

NONE, UNKNOWN = Effect(0), Effect.SETTING | Effect.UNLISTED


@pytest.mark.parametrize(
    ("sql", "flags", "names"),
    [
        ("UPDATE t SET a.b = 1, c = 'SET d.e = 2'", Effect.QUOTES_SET, []),
        ("SET CONSTRAINTS ALL DEFERRED", NONE, []),
        ("SET TIME ZONE 'UTC'", Effect.SETTING, []),
        ("SET SESSION AUTHORIZATION ann", Effect.SETTING, []),
        ("SET SESSION TRANSACTION READ ONLY", NONE, []),
        ("RESET ALL", Effect.SETTING, []),
        ("RESET A.b", Effect.SETTING, ["a.b"]),
        ("SET LOCAL a.b TO 1", NONE, ["a.b"]),
        ("SET local.role = 1", Effect.SETTING, ["local.role"]),
        (f"SET a.{'b' * 64} = 1", UNKNOWN, []),
        ("SELECT set_config(name, 'x', true) FROM t", NONE, []),
        ("SELECT set_config('a.b' 'c', 'x', false)", UNKNOWN, []),
        ("SELECT pg_advisory_xact_lock(1), pg_advisory_unlock(1)", NONE, []),
        ("CREATE FUNCTION f() RETURNS void LANGUAGE sql RETURN setseed(0)", NONE, []),
        ("DO 'BEGIN IF x THEN SET a.b = 1; END IF; UPDATE t SET c = 1; END'", Effect.SETTING, ["a.b"]),
        ("DO $$BEGIN EXECUTE format('UPDATE %I ', t) || ' SET n = 1'; END$$", NONE, []),
        ("DO $$BEGIN EXECUTE 'SET a.b = ' || x; END$$", Effect.SETTING | Effect.QUOTES_SET, ["a.b"]),
        ("DO $$BEGIN EXECUTE 'SET a.b_' || x || ' = 1'; END$$", UNKNOWN | Effect.QUOTES_SET, []),
        ("DO $$BEGIN EXECUTE command; END$$", Effect.RUNS_ANY_SQL, []),
        ("DO $$BEGIN CREATE TEMP TABLE t (); END$$", Effect.OBJECT, []),
        ("""DO $$plpy.execute("SET a.b = 1")$$ LANGUAGE plpython3u""", UNKNOWN, []),
    ],
)
def test_the_effects_of_a_statement(sql, flags, names):
    assert describe(sql).effects == (flags, frozenset(names))


def test_effects_reach_the_callers_of_a_function_even_in_a_cycle():
    functions = [
        ("inner", "SELECT outer_one(), pg_advisory_lock(1)", "sql"),
        ("outer_one", "BEGIN PERFORM INNER(); END", "plpgsql"),
        ("harmless", "SELECT 1", "sql"),
    ]
    found = of_stored_code(functions, [("item", "outer_one"), ("other", "harmless")])
    assert {name: effects.flags for name, effects in found.items()} == dict.fromkeys(
        ("inner", "outer_one", "item"), Effect.LOCK
    )
