"""A batch is applied in one round trip, with the same results as when its statements are sent one at a time."""

import random
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import connection

from raftlog.apply.modes import Mode
from raftlog.apply.transactions.results import decode_apply_result
from raftlog.apply.transactions.write_set import (
    DELETE,
    INSERT,
    UPDATE,
    SequencePositions,
)
from raftlog.backends.postgresql.apply import unblocker
from raftlog.backends.postgresql.capture.net_changes import OLD_ROW_BYTES
from raftlog.raft.server.ports import APPLIED
from tests.apply.log import apply_all
from tests.backends import postgresql
from tests.backends.postgresql.batches import started
from tests.waiting import wait_until

pytestmark = pytest.mark.postgresql

PARENT, CHILD = range(2)
TEXTS = ["plain", "", None, "it's", 'a "b", (c)', "back\\slash\\", "%s $1 {x}", "NULL", "é\n☃"]


@pytest.fixture(autouse=True)
def unblocked(django_db_blocker):
    with django_db_blocker.unblock():
        yield


def round_trips(path, run):
    """Count the answers of the server in libpq's own trace."""
    pgconn = connection.connection.pgconn
    with path.open("w") as trace:
        pgconn.trace(trace.fileno())
        run()
        pgconn.untrace()
    return path.read_text(errors="replace").count("\tReadyForQuery\t")


def order(number, name=None):
    """Insert, update and delete rows that foreign keys connect."""
    key, name = str(number), name or f"n{number}"
    changes = [(INSERT, PARENT, (key, name, "0")), (INSERT, CHILD, (key, key, TEXTS[number % len(TEXTS)]))]
    if number > 2:
        last, gone = str(number - 1), str(number - 2)
        changes.append((UPDATE, PARENT, (last, f"n{last}", "0", last, f"n{last}", "1")))
        changes.append((DELETE, CHILD, (gone, gone, TEXTS[(number - 2) % len(TEXTS)])))
        changes.append((DELETE, PARENT, (gone, f"n{gone}", "0" if gone == "1" else "1")))
    return changes


@pytest.mark.parametrize("size", [1, 100])
def test_a_batch_takes_one_round_trip(tmp_path, size):
    with started() as node:
        node.apply(order(1), order(2))
        entries = map(order, range(3, 3 + size))
        assert round_trips(tmp_path / "trace", lambda: node.apply(*entries)) == 1
        assert node.other.execute("SELECT id, rank FROM parent ORDER BY id").fetchall() == [
            (size + 1, 1),
            (size + 2, 0),
        ]


def test_the_inserts_and_updates_of_a_batch_take_one_statement_each(tmp_path):
    keys = [str(number) for number in range(20)]
    with started() as node:
        inserts = ([(INSERT, PARENT, (key, key, "0"))] for key in keys)
        updates = ([(UPDATE, PARENT, (key, key, "0", key, key, "1"))] for key in keys)
        round_trips(tmp_path / "trace", lambda: node.apply(*inserts, *updates))
        trace = (tmp_path / "trace").read_text(errors="replace")
        assert (trace.count('"INSERT 0 20"'), trace.count('"SELECT 0"') < 5) == (1, True)
        assert node.other.execute("SELECT sum(rank) FROM parent").fetchone() == (20,)


@pytest.mark.parametrize("options", ["", "INCREMENT -1 MAXVALUE 9", "CYCLE"])
def test_a_sequence_ends_up_in_the_same_place_however_its_entries_are_batched(options):
    found = []
    for sizes in ([1] * 6, [6], [2, 4]):
        with started() as node:
            node.other.execute(f"CREATE SEQUENCE counted {options}")
            first = node.machine.last_applied
            moves = [(8, 0), (5, first + 1), (7, 0), (2, 0), (6, 0), (4, 0)]  # only the second one may go back
            entries = [
                node.entry(SequencePositions([("public.counted", last, True)]), base=base) for last, base in moves
            ]
            apply_all(node.machine, entries, sizes)
            found += node.other.execute("SELECT last_value FROM counted").fetchone()
    assert found == [{"": 7, "CYCLE": 4}.get(options, 2)] * 3


def test_a_held_snapshot_does_not_make_commits_read_the_old_versions_of_the_metadata():
    blocks = "SELECT pg_stat_get_xact_blocks_fetched('raftlog_appliedindex'::regclass)"
    with started() as node, postgresql.connect(connection.settings_dict) as application:

        def blocks_read():
            """Return how many blocks of the table a transaction reads when it begins, and then its entry."""
            with application.transaction():
                before = application.execute(blocks).fetchone()[0]
                application.execute("SELECT raftlog.await_applied(0)")
                total = application.execute(blocks).fetchone()[0] - before
            applying = connection.local_transaction.execute_internally
            applying("SELECT pg_stat_force_next_flush()")
            before = applying(blocks.replace("xact_", ""))[0][0]
            node.apply([])
            applying("SELECT pg_stat_force_next_flush()")
            return total + applying(blocks.replace("xact_", ""))[0][0] - before

        node.other.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        node.apply([])
        first = blocks_read()
        for _ in range(400):
            node.apply([])
        assert blocks_read() <= first + 2


def test_a_large_old_row_is_read_instead_of_sent():
    with started() as node:
        row = ("1", None, "x" * OLD_ROW_BYTES)
        node.apply([(INSERT, CHILD, row)])
        (payload,) = node.batch([(UPDATE, CHILD, (*row, "1", None, "short"))])
        assert len(payload) < 200
        assert apply_all(node.machine, [payload])[0].status == APPLIED
        assert node.other.execute("SELECT note FROM child").fetchall() == [("short",)]


def guesses(source):
    """Changes to a few rows, whose old images are often wrong."""

    def image(table):
        key, other = source.choice("123"), source.choice("123")
        return (key, source.choice([key, key, other]), None) if table == PARENT else (key, other, TEXTS[int(key) + 2])

    for _ in range(source.choice([1, 1, 2])):
        operation, table = source.choice([INSERT, UPDATE, DELETE]), source.choice([PARENT, CHILD])
        yield operation, table, image(table) + (image(table) if operation == UPDATE else ())


@pytest.mark.long("integration")
def test_results_and_rows_do_not_depend_on_the_mode():
    found = []
    for mode, sizes in ((Mode.GUARDED, []), (Mode.TOGETHER, [1] * 90), (Mode.TOGETHER, [3] * 30)):
        with started() as node:
            node.machine.first_mode = lambda mode=mode: mode
            source = random.Random(1)
            outcomes = apply_all(node.machine, node.batch(*(list(guesses(source)) for _ in range(90))), sizes)
            found.append((outcomes, postgresql.contents(node.other)))
    assert found[0] == found[1] == found[2]
    reasons = " ".join(decode_apply_result(outcome.result).reason for outcome in outcomes)
    assert all(text in reasons for text in ("no longer exists", "differs from", "duplicate key"))
    assert "row ['…'] of table" in reasons  # a key may be a secret
    assert sum(outcome.status == APPLIED for outcome in outcomes) > 10


def test_a_batch_that_is_the_victim_of_a_deadlock_is_applied_again(monkeypatch, caplog):
    monkeypatch.setattr(unblocker, "BLOCKING_TIMEOUT", 60)
    with started(options="-c deadlock_timeout=100ms") as node:
        node.apply(order(1), order(2))
        other = node.other
        other.execute("SET deadlock_timeout = '10min'; BEGIN; SELECT FROM parent WHERE id = 2 FOR UPDATE")
        waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY(pg_blocking_pids(pid))"

        def application():
            """Apply holds row 1 and waits for row 3. It then gets to row 2, while this waits for row 1."""
            wait_until(lambda: gate.execute(waiting).fetchone()[0])
            second = threading.Thread(
                target=other.execute, args=["SELECT FROM parent WHERE id = 1 FOR UPDATE; ROLLBACK"]
            )
            second.start()
            wait_until(lambda: gate.execute("SELECT pg_blocking_pids(%s)", [pid]).fetchone()[0])
            gate.execute("ROLLBACK")
            second.join()

        node.apply([(INSERT, PARENT, ("3", "n3", "0"))])
        with postgresql.connect(connection.settings_dict) as gate:
            pid = other.info.backend_pid
            gate.execute("BEGIN; SELECT FROM parent WHERE id = 3 FOR UPDATE")
            thread = threading.Thread(target=application)
            thread.start()
            node.apply(*([(UPDATE, PARENT, (key, f"n{key}", "0", key, f"n{key}", "7"))] for key in "132"))
            thread.join()
        assert other.execute("SELECT sum(rank) FROM parent").fetchone() == (21,)
        assert "cannot apply" not in caplog.text


def test_a_batch_gives_way_in_a_deadlock_with_a_reader(caplog):
    """A migration locks its tables one by one, and a query with a join may lock them in the opposite order."""
    with started(options="-c deadlock_timeout=10min") as node, postgresql.connect(connection.settings_dict) as reader:
        node.apply(order(1))
        reader.execute("SET deadlock_timeout = '5s'; BEGIN; SELECT FROM child")
        is_blocking = "SELECT FROM pg_locks WHERE NOT granted AND %s = ANY(pg_blocking_pids(pid))"

        def read():
            wait_until(lambda: node.other.execute(is_blocking, [reader.info.backend_pid]).fetchall())
            return reader.execute("SELECT count(*) FROM parent; COMMIT").fetchone()

        with ThreadPoolExecutor(1) as pool:
            counted = pool.submit(read)
            node.repeat("LOCK TABLE parent", "LOCK TABLE child")
            assert counted.result() == (1,)
        assert "cannot apply" not in caplog.text


def test_a_transaction_that_blocks_a_batch_is_cancelled(caplog):
    with started() as node:
        node.apply(order(1), order(2))
        node.other.execute("BEGIN; SELECT 'sesame' FROM parent FOR UPDATE")
        node.apply(order(3))
        wait_until(lambda: "blocked the log" in caplog.text)
        assert "sesame" not in caplog.text
        node.other.close()
