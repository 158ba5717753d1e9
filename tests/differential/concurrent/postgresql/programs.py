"""The tables, and a program for each seed.

A step of kind "inside" runs only in a transaction. Outside one, a query reads its host's copy, and so does not wait for
another client's schema change. That is the one permitted difference.
"""

import itertools
import random
from typing import Final

from tests.differential.steps import Step

CLIENTS: Final = "ABCD"  # D is on the same host as B
_DEFINITIONS: Final = """
CREATE TABLE account (id integer PRIMARY KEY, n integer NOT NULL);
CREATE VIEW accounts AS SELECT * FROM account;
CREATE TABLE tag (id integer PRIMARY KEY, name text UNIQUE, n integer NOT NULL DEFAULT 0);
CREATE TABLE mail (id integer PRIMARY KEY, address text, is_active boolean);
CREATE UNIQUE INDEX one_address ON mail (lower(address)) WHERE is_active;
CREATE TABLE price (id integer PRIMARY KEY, amount numeric UNIQUE);
CREATE TABLE parent (id integer PRIMARY KEY, n integer NOT NULL);
CREATE TABLE child (id integer PRIMARY KEY, parent_id integer REFERENCES parent DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE part (id integer PRIMARY KEY, parent_id integer REFERENCES parent);
CREATE TABLE job (id integer PRIMARY KEY, worker integer);
CREATE TABLE ledger (id integer PRIMARY KEY, number integer);
CREATE FUNCTION take_job(who integer) RETURNS SETOF integer LANGUAGE sql AS $$
    UPDATE job SET worker = who
    WHERE id = (SELECT id FROM job WHERE worker IS NULL ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING id $$;
CREATE FUNCTION hold_account(key integer) RETURNS integer LANGUAGE plpgsql AS $$
    BEGIN RETURN (SELECT n FROM account WHERE id = key FOR UPDATE);
    EXCEPTION WHEN division_by_zero THEN RETURN NULL; END $$;
CREATE FUNCTION number() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    PERFORM pg_advisory_xact_lock(99);
    NEW.number := (SELECT count(*) FROM ledger);
    RETURN NEW;
END $$;
CREATE TRIGGER number BEFORE INSERT ON ledger FOR EACH ROW EXECUTE FUNCTION number();
CREATE TABLE altered (id integer PRIMARY KEY, n integer);
CREATE TABLE ticket (id integer PRIMARY KEY, state integer CHECK (state < 4), place integer UNIQUE);
CREATE FUNCTION one_step() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    IF abs(NEW.state - OLD.state) > 1 THEN RAISE 'no such transition'; END IF;
    RETURN NEW;
END $$;
CREATE TRIGGER one_step BEFORE UPDATE ON ticket FOR EACH ROW EXECUTE FUNCTION one_step()"""
TABLES: Final = ("account", "tag", "mail", "price", "child", "part", "parent", "job", "ledger", "ticket", "altered")
# Autovacuum would analyze each side at another time. The statistics decide whether a query scans the whole table, and
# therefore whether two serializable transactions conflict.
SCHEMA: Final = _DEFINITIONS + "".join(f"; ALTER TABLE {table} SET (autovacuum_enabled = off)" for table in TABLES)
ROWS: Final = "".join(f"DELETE FROM {table}; " for table in TABLES) + (
    "INSERT INTO account VALUES (1, 0), (2, 0), (3, 0); INSERT INTO parent VALUES (1, 0), (2, 0); "
    "INSERT INTO tag VALUES (1, 'a'); INSERT INTO job SELECT generate_series(1, 9); "
    "INSERT INTO ticket VALUES (1, 0, 1), (2, 0, 2), (3, 0, 3)"
)
RECREATE_ALTERED: Final = (
    "DROP TABLE altered; CREATE TABLE altered (id integer PRIMARY KEY, n integer) WITH (autovacuum_enabled = off);"
    " INSERT INTO altered VALUES (1, 0), (2, 0)"
)

_LEVELS: Final = ("", " ISOLATION LEVEL REPEATABLE READ", " ISOLATION LEVEL SERIALIZABLE")
_MODES: Final = ("UPDATE", "UPDATE", "NO KEY UPDATE", "SHARE", "KEY SHARE")
_WAITS: Final = ("", "", " NOWAIT", " SKIP LOCKED")
# Topic -> (kind, statement). {new} is a number that no other step has.
_STATEMENTS: Final = {
    "rows": [
        ("code", "UPDATE account SET n = n + {new} WHERE id = {key} RETURNING n"),
        ("code", "UPDATE account SET n = n + 1 WHERE id = {key}"),
        ("code", "UPDATE account SET n = n WHERE id = {key}"),
        ("code", "UPDATE account SET n = {new} WHERE id = {key} AND n = 0"),
        ("code", "SELECT n FROM account WHERE id = {key} FOR {mode}{wait}"),
        ("code", "SELECT id, n FROM account ORDER BY id LIMIT 2 FOR {mode}{wait}"),
        ("code", "SELECT n FROM accounts WHERE id = {key} FOR {mode}{wait}"),
        ("code", "SELECT sum(n) FROM (SELECT n FROM account WHERE id = {key} FOR {mode}{wait}) AS locked"),
        ("code", "SELECT a.n FROM account a JOIN account b ON b.id = 3 WHERE a.id = {key} FOR {mode} OF a{wait}"),
        ("code", "DELETE FROM account WHERE id = {key}"),
        ("code", "INSERT INTO account VALUES ({key}, {new})"),
        ("code", "SELECT hold_account({key})"),
        ("code", "SELECT * FROM account ORDER BY id"),
    ],
    "unique values": [
        ("code", "INSERT INTO tag VALUES ({new}, '{name}')"),
        ("code", "INSERT INTO tag VALUES ({new}, 'new {name}')"),
        ("code", "INSERT INTO tag VALUES (1{key}, NULL)"),
        ("code", "INSERT INTO tag VALUES ({new}, 'new {name}') ON CONFLICT DO NOTHING"),
        (
            "code",
            "INSERT INTO tag VALUES ({new}, 'up {name}') ON CONFLICT (name) DO UPDATE SET n = tag.n + 1 RETURNING n",
        ),
        ("code", "DELETE FROM tag WHERE id = 1"),
        ("code", "UPDATE tag SET name = 'renamed {new}' WHERE id = 1"),
        ("code", "INSERT INTO mail VALUES ({new}, '{cased}', {key} = 1)"),
        ("code", "INSERT INTO price VALUES ({new}, {key}.{zeros})"),
        ("code", "SELECT * FROM tag ORDER BY id"),
    ],
    "foreign keys": [
        ("code", "INSERT INTO child VALUES ({new}, {key})"),
        ("code", "INSERT INTO part VALUES ({new}, {key})"),
        ("code", "DELETE FROM parent WHERE id = {key}"),
        ("code", "UPDATE parent SET n = n + 1 WHERE id = {key}"),
        ("code", "SELECT n FROM parent WHERE id = {key} FOR {mode}{wait}"),
    ],
    "errors": [
        ("code", "UPDATE ticket SET state = {key} WHERE id = 1"),
        ("code", "UPDATE ticket AS t SET state = state + {key} WHERE t.id = {key} RETURNING state"),
        ("code", "UPDATE ticket SET state = state - 1 WHERE id = {key}"),
        ("code", "UPDATE ticket SET place = 3 WHERE id = {key} AND state = 0"),
    ],
    "queues": [
        ("code", "SELECT * FROM take_job({new})"),
        ("code", "SELECT id FROM job WHERE worker IS NULL ORDER BY id LIMIT {key} FOR UPDATE SKIP LOCKED"),
        ("code", "UPDATE job SET worker = {new} WHERE id = {key}"),
    ],
    "advisory locks": [
        ("code", "SELECT pg_{try_}advisory_{scope}lock{shared}({advisory})"),
        ("code", "SELECT pg_{try_}advisory_{scope}lock{shared}({advisory})"),
        ("code", "SELECT pg_advisory_unlock{shared}({advisory})"),
        ("code", "SELECT pg_advisory_unlock_all()"),
        ("code", "INSERT INTO ledger VALUES ({new}) RETURNING number"),
    ],
    "WITH, MERGE and COPY": [
        ("code", "WITH s AS (UPDATE account SET n = n + 1 WHERE id = {key} RETURNING n) SELECT * FROM s"),
        (
            "code",
            "WITH s AS (DELETE FROM account WHERE id = {key} RETURNING n) INSERT INTO tag SELECT {new}, NULL, n FROM s",
        ),
        ("code", "WITH s AS (SELECT * FROM account WHERE id = {key} FOR {mode}{wait}) SELECT * FROM s"),
        (
            "code",
            "MERGE INTO account USING (VALUES ({key})) s (id) ON account.id = s.id WHEN MATCHED AND n > 1 THEN DELETE "
            "WHEN MATCHED THEN UPDATE SET n = n + 1 WHEN NOT MATCHED THEN INSERT VALUES (s.id, 0)",
        ),
        (
            "code",
            "MERGE INTO tag USING (VALUES ('{name}')) s (name) ON tag.name = s.name "
            "WHEN MATCHED THEN UPDATE SET n = n + 1 WHEN NOT MATCHED THEN INSERT VALUES ({new}, s.name)",
        ),
        ("code", "COPY account FROM STDIN\n{new}\t0\n{key}\t0\n"),
        ("code", "COPY tag (id, name) FROM STDIN\n{new}\t{name}\n"),
        ("code", "COPY (SELECT * FROM account ORDER BY id) TO STDOUT"),
    ],
    "schema changes": [
        ("code", "ALTER TABLE altered ADD COLUMN {name} integer DEFAULT {new}"),
        ("code", "ALTER TABLE altered DROP COLUMN IF EXISTS {name}"),
        ("code", "ALTER TABLE altered ALTER n TYPE bigint"),
        ("code", "ALTER TABLE altered ADD CHECK (n < 2)"),
        ("code", "CREATE INDEX altered_{new} ON altered (n)"),
        ("code", "TRUNCATE altered"),
        ("code", "INSERT INTO altered (id, n) VALUES ({new}, {key})"),
        ("code", "UPDATE altered SET n = n + 1 WHERE id = {key} RETURNING *"),
        ("code", "SELECT * FROM altered WHERE id = {key} FOR {mode}{wait}"),
        ("inside", "SELECT * FROM altered ORDER BY id"),
    ],
    "tables": [
        ("code", "LOCK TABLE account IN {table_mode} MODE"),
        ("code", "LOCK TABLE account IN {table_mode} MODE NOWAIT"),
        ("code", "UPDATE account SET n = n + 1 WHERE id = {key} RETURNING n"),
    ],
}


def program(seed: int) -> list[Step]:
    rng, numbers = random.Random(seed), itertools.count(100)
    statements = [
        each for topic in rng.sample(sorted(_STATEMENTS), rng.choice((1, 1, 2))) for each in _STATEMENTS[topic]
    ]
    clients = rng.sample(range(len(CLIENTS)), rng.choice((2, 3, 3, 4)))
    levels = rng.choice((_LEVELS[:1], _LEVELS[:1], _LEVELS, _LEVELS[2:]))
    steps = [Step("begin", f"BEGIN{rng.choice(levels)}", host=client) for client in clients if rng.random() < 0.8]
    for _ in range(rng.randint(10, 25)):
        kind, text = rng.choice(statements)
        if rng.random() < 0.3:
            kind, text = rng.choice(
                [("begin", "BEGIN{level}"), ("begin", "BEGIN{level}"), ("commit", ""), ("commit", ""), ("rollback", "")]
            )
        name, mode = rng.choice("ab"), rng.choice(_MODES)
        text = text.format(
            new=next(numbers),
            key=rng.randint(1, 2),
            mode=mode,
            wait=rng.choice(_WAITS),
            level=rng.choice(levels),
            name=name,
            cased=rng.choice((name, name.upper())),
            zeros="0" * rng.randint(1, 2),
            try_=rng.choice(("", "try_")),
            scope=rng.choice(("", "xact_")),
            shared=rng.choice(("", "", "_shared")),
            advisory=rng.choice(("1", "-5000000000", "-1, 2")),
            table_mode=rng.choice(("SHARE", "SHARE ROW EXCLUSIVE", "EXCLUSIVE", "ROW EXCLUSIVE")),
        )
        steps.append(Step(kind, text, host=rng.choice(clients)))
    return steps
