"""For random transactions, the captured rows equal those of logical decoding, in order (rule: capture).

RAFTLOG_TRANSACTIONS sets their number. A replica applies every entry, and must end with the same rows.
"""

import os
import random
from collections import Counter, defaultdict
from contextlib import ExitStack, closing, suppress
from itertools import zip_longest

import pytest
from django.db import IntegrityError, transaction

from raftlog.apply.transactions.write_set import DELETE, INSERT, UPDATE, RowChanges
from raftlog.backends.postgresql.capture.changes import Capture
from raftlog.client.transaction_log import InlineLog
from tests.backends.postgresql import Replica, Running, connect, contents
from tests.backends.postgresql.logical_decoding import Change, Decoder
from tests.postgresql_server import PostgresqlServer
from tests.seeds import FIRST_SEED

pytestmark = [pytest.mark.postgresql, pytest.mark.long("integration")]

TRANSACTIONS = int(os.environ.get("RAFTLOG_TRANSACTIONS", "400"))
TABLES = ["item", "note", "part_1", "part_2", "slot"]
SCHEMA = """
CREATE TABLE item (id int PRIMARY KEY, n int, body text);
ALTER TABLE item ALTER body SET STORAGE EXTERNAL;
CREATE TABLE note (item int REFERENCES item ON DELETE CASCADE ON UPDATE CASCADE, n int);
CREATE TABLE part (id int, side int) PARTITION BY LIST (side);
CREATE TABLE part_1 PARTITION OF part FOR VALUES IN (1);
CREATE TABLE part_2 PARTITION OF part FOR VALUES IN (2);
CREATE TABLE slot (id int PRIMARY KEY, n int UNIQUE DEFERRABLE);
INSERT INTO slot SELECT g, g FROM generate_series(1, 4) AS g;

CREATE FUNCTION bump(int) RETURNS void LANGUAGE sql AS 'UPDATE item SET n = n + 1 WHERE id = $1';
CREATE FUNCTION nested() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF pg_trigger_depth() < 3 AND NEW.n % TG_ARGV[0]::int = 0 THEN
        EXECUTE TG_ARGV[1] USING NEW;
    END IF;
    RETURN NEW;
END $$;
CREATE TRIGGER own_row AFTER INSERT OR UPDATE ON item FOR EACH ROW EXECUTE FUNCTION nested(3, 'SELECT bump($1.id)');
CREATE TRIGGER previous_row BEFORE INSERT ON item FOR EACH ROW
    EXECUTE FUNCTION nested(4, 'DELETE FROM item WHERE id = $1.id - 1');
CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON note INITIALLY DEFERRED FOR EACH ROW
    EXECUTE FUNCTION nested(2, 'UPDATE note SET n = n + 1 WHERE item = $1.item');
"""
# Each of {0}, {1} and {2} becomes a random number.
STATEMENTS = [
    "INSERT INTO item VALUES ({0}, {1}), ({0} + 1, {2})",
    "INSERT INTO item VALUES ({0}, {1}, repeat('long {2}', 600)) RETURNING bump(id)",
    "INSERT INTO item VALUES ({0}, {1}) ON CONFLICT (id) DO UPDATE SET n = {2}",
    "MERGE INTO item USING (VALUES ({0}), ({0} + 1)) AS v (i) ON id = i "
    "WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (i, {1})",
    "UPDATE item SET n = {1} WHERE id > {0}",
    "UPDATE item SET id = {1} WHERE id = {0}",
    "DELETE FROM item WHERE id = {0}",
    "INSERT INTO note (item, n) SELECT id, {1} FROM item WHERE id < {0}",
    "DELETE FROM note WHERE n < {1} + 4",
    "UPDATE part SET side = 3 - side WHERE id < {0}",
    "UPDATE slot SET n = 5 - n",
    # The rows fill the buffer of the triggers several times.
    "UPDATE item SET body = repeat(')' || chr(92) || '(,\"', 40 * {1}) WHERE id > {0}",
    "COPY part FROM STDIN",
    "WITH gone AS (DELETE FROM part WHERE id > {0} RETURNING id) INSERT INTO item SELECT id, {1} FROM gone",
    "DO $$ BEGIN UPDATE item SET n = {1}; INSERT INTO item VALUES ({0}); EXCEPTION WHEN unique_violation THEN END $$",
]
# These cost more, so they are rarer. Each begins a transaction, because they fail while deferred triggers are pending.
FIRST_STATEMENTS = [
    "INSERT INTO part VALUES ({0}, 1); TRUNCATE part",
    "UPDATE note SET n = {0}; ALTER TABLE note ADD IF NOT EXISTS extra int DEFAULT {1}",
    "UPDATE note SET n = {0}; ALTER TABLE note DROP IF EXISTS extra",
    "UPDATE item SET n = {0}; ALTER TABLE item DISABLE TRIGGER USER; ALTER TABLE item ENABLE TRIGGER USER",
    "UPDATE item SET n = {0}; RESET ALL",
]


class RollBack(Exception):
    pass


@pytest.fixture
def databases(django_db_blocker):
    """A replicated database, its replica, and a decoder of the first."""
    with django_db_blocker.unblock(), ExitStack() as stack:
        server = stack.enter_context(PostgresqlServer(wal_level="logical"))
        origin, other = server.create_database("origin"), server.create_database("other")
        with connect(other) as raw:
            raw.execute(SCHEMA)
        raw = stack.enter_context(connect(origin))
        raw.execute(SCHEMA)
        decoder = Decoder(raw, TABLES)
        replica, log = stack.enter_context(closing(Replica(other))), InlineLog()
        log.observers.append(lambda index, body, _: replica.applier.apply_and_commit(index, body))
        database = stack.enter_context(closing(Running("decoded", origin, log)))
        yield database, replica, decoder


@pytest.fixture
def captured(monkeypatch):
    """The row changes of each committed transaction that has any, as the capture has reported them."""
    found, parse = [], Capture.parse

    def recording(capture, *arguments):
        changes, table_schemas = parse(capture, *arguments)
        changes = list(changes)
        row_changes = [each for each in changes if isinstance(each, RowChanges)]
        if rows := [row for each in row_changes for row in as_changes(table_schemas, each)]:
            found.append(rows)
        return iter(changes), table_schemas

    monkeypatch.setattr(Capture, "parse", recording)
    return found


def as_changes(table_schemas, rows):
    kind = {INSERT: "I", UPDATE: "U", DELETE: "D"}[rows.operation]
    for old, new in zip_longest(rows.old, rows.new, fillvalue=()):
        yield Change(kind, table_schemas[rows.table].name, old, new)


def run_one(database, chance, statements):
    sql = chance.choice(statements).format(*(chance.randint(1, 12) for _ in range(3)))
    with database.connection.cursor() as cursor:
        if sql.startswith("COPY"):
            with cursor.copy(sql) as copy:
                for side in (1, 2):
                    copy.write_row((chance.randint(1, 12), side))
        else:
            cursor.execute(sql)


def run_block(database, chance, depth):
    """Run random statements and nested blocks, in savepoints of which some are rolled back."""
    for _ in range(chance.randint(1, 4)):
        with suppress(IntegrityError, RollBack), transaction.atomic(database.alias):
            if depth and chance.random() < 0.15:
                run_block(database, chance, depth - 1)
            else:
                run_one(database, chance, STATEMENTS)
            if chance.random() < 0.15:
                raise RollBack


def without_truncation(decoded, captured, rows):
    """Replace each truncation with the deletions that it implies. Their order is arbitrary, so take the capture's.

    `rows` has the contents of each table before the transaction, and is brought up to date.
    """
    changes = []
    for change in decoded:
        if change.kind == "T":
            implied = [Change("D", change.table, row) for row in rows.pop(change.table, Counter()).elements()]
            theirs = captured[len(changes) : len(changes) + len(implied)]
            changes += theirs if Counter(theirs) == Counter(implied) else implied
        else:
            rows[change.table].subtract([change.old] if change.old else [])
            rows[change.table].update([change.new] if change.new else [])
            changes.append(change)
    return changes


@pytest.mark.timeout(120 + TRANSACTIONS // 4)
def test_the_captured_rows_are_those_of_logical_decoding(databases, captured):
    database, replica, decoder = databases
    chance = random.Random(FIRST_SEED)
    while len(captured) < TRANSACTIONS:
        with transaction.atomic(database.alias):
            if chance.random() < 0.04:
                run_one(database, chance, FIRST_STATEMENTS)
            run_block(database, chance, depth=2)
    decoded, rows = decoder.transactions(), defaultdict(Counter)
    for number, (ours, theirs) in enumerate(zip(captured, decoded, strict=True)):
        assert ours == without_truncation(theirs, ours, rows), f"transaction {number} of seed {FIRST_SEED}"
    assert {change.kind for changes in decoded for change in changes} == set("IUDT")
    with connect(database.connection.settings_dict) as raw:
        assert contents(raw) == contents(replica.connection)
    replica.assert_fingerprints()
    print(f"{len(captured)} transactions with {sum(map(len, captured))} changes equal logical decoding")
