"""Interleaved clients on three hosts see what they would see on one database, and the test notices if they do not."""

import sqlite3
import threading
from contextlib import closing

import pytest

from tests.differential.concurrent.play import LONGEST
from tests.differential.concurrent.postgresql import engine as postgresql
from tests.differential.concurrent.run import Choices, run_steps
from tests.differential.concurrent.sqlite.engine import opened
from tests.differential.concurrent.sqlite.hosts import Hosts, state_of
from tests.differential.concurrent.sqlite.switches import SWITCHES
from tests.differential.steps import Step
from tests.marks import exhaustive
from tests.seeds import seeds

pytestmark = pytest.mark.seeds

RECORDED_SEEDS = {"fresh-reads": 2, "keys-in-order": 0, "locks": 0, "first-write-check": 1}


@pytest.fixture(scope="module")
def engine(django_db_blocker):
    with django_db_blocker.unblock(), opened() as engine:
        yield engine


@pytest.mark.parametrize("seed", [*seeds(2), *exhaustive(*seeds(4, first=2))])
def test_three_hosts_behave_as_one_database(engine, seed):
    found = run_steps(engine, engine.program(seed))
    assert found is None, f"python -m tests.differential.concurrent --seeds {seed}\n{found}"


@pytest.mark.long("planted-bugs")
@pytest.mark.parametrize("name", SWITCHES)
def test_a_promise_that_is_turned_off_is_missed(engine, name):
    with SWITCHES[name]():
        assert run_steps(engine, engine.program(RECORDED_SEEDS[name])), (
            "the recorded seed has moved. Put the one that this command finds into RECORDED_SEEDS: "
            f"python -m tests.differential.concurrent --without {name} --seeds 0-49"
        )


# Programs that once differed. Client A begins in a transaction, and D is on the same host as B.
FOUND_ON_POSTGRESQL = [
    [
        "B BEGIN",
        "B UPDATE account SET n = 1 WHERE id = 1",
        "D BEGIN",
        "D LOCK account IN SHARE MODE",
        "A UPDATE account SET n = 2 WHERE id = 2",
    ],
    [
        "A UPDATE ticket SET state = 1",
        "C BEGIN",
        "C UPDATE ticket SET place = 3 WHERE id = 1 AND state = 0",
        "A COMMIT",
        "B UPDATE ticket SET state = 2 WHERE id = 1",
    ],
    ["A UPDATE ticket SET state = 1 WHERE id = 1", "B UPDATE ticket SET state = 2 WHERE id = 1"],
    ["A UPDATE ticket SET state = 1 WHERE id = 1", "B UPDATE ticket SET place = 3 WHERE id = 1 AND state = 0"],
    ["C INSERT INTO part VALUES (1, 1)", "A UPDATE parent SET n = 1", "B DELETE FROM parent WHERE id = 1"],
    ["C INSERT INTO child VALUES (1, 1)", "A UPDATE parent SET n = 1", "B DELETE FROM parent WHERE id = 1"],
    ["A UPDATE parent SET n = 1 WHERE id = 2", "A INSERT INTO child VALUES (1, 1)", "B DELETE FROM parent"],
    ["A INSERT INTO part VALUES (1, 1)", "B DELETE FROM parent WHERE id = 1", "C UPDATE parent SET n = 1 WHERE id = 1"],
    [
        "A LOCK TABLE account IN EXCLUSIVE MODE",
        "A INSERT INTO account VALUES (4, 0)",
        "B DELETE FROM account WHERE id = 4",
    ],
    [
        "A UPDATE tag SET name = 'b' WHERE id = 1",
        "C BEGIN",
        "C DELETE FROM tag WHERE id = 1",
        "A COMMIT",
        "B INSERT INTO tag VALUES (2, 'a')",
    ],
    [
        "A SELECT n FROM account WHERE id = 1 FOR UPDATE",
        "A LOCK TABLE account IN EXCLUSIVE MODE",
        "B SELECT n FROM account ORDER BY id FOR UPDATE NOWAIT",
        "A UPDATE account SET n = 1 WHERE id = 2",
    ],
    ["A SELECT FROM parent FOR UPDATE", "B INSERT INTO child VALUES (1, 1), (2, 9)"],
    ["A SELECT FROM parent FOR UPDATE", "B INSERT INTO child VALUES (1, 9), (2, 1)"],
]


@pytest.mark.postgresql
@pytest.mark.parametrize(
    ("programs", "chosen_seeds"), [([], seeds(2)), *exhaustive((FOUND_ON_POSTGRESQL, seeds(8, first=2)))]
)
def test_three_postgresql_hosts_behave_as_one_database(programs, chosen_seeds):
    with postgresql.opened() as engine:
        for lines in programs:
            steps = [
                Step(text.lower() if text in ("BEGIN", "COMMIT") else "code", text, host="ABCD".index(client))
                for client, text in (line.split(" ", 1) for line in lines)
            ]
            found = engine.compare([Step("begin", "BEGIN", host=0), *steps])
            assert found is None, str(found)
        for seed in chosen_seeds:
            found = engine.compare(engine.program(seed))
            command = f"python -m tests.differential.concurrent --engine postgresql --seeds {seed}"
            assert found is None or found.kind == postgresql.DOCUMENTED, f"{command}\n{found}"


def test_a_difference_is_told_as_a_story(engine):
    steps = [
        Step("begin", "block('BEGIN IMMEDIATE')", host=1),
        Step("commit", host=2),  # it does not fit
        Step("code", "Item.objects.count()", host=1),
        Step("code", "Event.objects.create(text='x')", host=2),
    ]
    assert run_steps(engine, steps) is None
    with SWITCHES["locks"]():
        assert str(run_steps(engine, steps)).splitlines() == [
            "B: with block('BEGIN IMMEDIATE'):",
            "B: Item.objects.count()",
            "    B gets 2",
            "C: Event.objects.create(text='x')",
            "    stock:   C waits",
            "    raftlog: C gets (1, 'x')",
        ]


def test_a_run_during_which_the_leader_changes_is_repeated(engine, monkeypatch):
    """The change comes while one client has the lock and another waits for it."""
    cluster, leaders = engine._cluster, []

    def change_leader(side, seconds):
        leaders.append(cluster.leader())
        if len(leaders) == 1:
            successor = cluster.followers()[0]
            state_of(cluster, leaders[0]).call_locked(lambda raft, now: raft.transfer_leadership(successor, now))
            cluster.leader(successor, timeout=LONGEST)

    monkeypatch.setattr(Hosts, "sleep", change_leader)
    steps = [
        Step("begin", "block('BEGIN IMMEDIATE')", host=1),
        Step("code", "Event.objects.create(text='x')", host=2),
        Step("sleep", "0"),
        Step("code", "Item.objects.count()", host=1),
    ]
    assert run_steps(engine, steps) is None
    assert leaders[1] != leaders[0]


def test_every_permitted_run_is_tried_once():
    choices, runs = Choices(), []
    while not runs or choices.advance(choices.made):
        first = choices.choose("abc")
        runs.append(first + (choices.choose("xy") if first == "b" else ""))
    assert runs == ["a", "bx", "by", "c"]


def test_sqlite_waits_for_the_lock_unless_the_transaction_has_read(tmp_path):
    """The stock side relies on this. A wait where none is expected would outlast the test's time limit."""
    options = {"isolation_level": None, "timeout": 3600, "check_same_thread": False}
    with (
        closing(sqlite3.connect(tmp_path / "db", **options)) as holder,
        closing(sqlite3.connect(tmp_path / "db", **options)) as other,
    ):
        holder.executescript("PRAGMA journal_mode = WAL; CREATE TABLE t (x); BEGIN IMMEDIATE")
        other.executescript("BEGIN; SELECT * FROM t")
        with pytest.raises(sqlite3.OperationalError, match="database is locked"):
            other.execute("INSERT INTO t VALUES (1)")
        other.rollback()
        release = threading.Timer(0.1, holder.rollback)
        release.start()
        other.executescript("BEGIN; SAVEPOINT s; INSERT INTO t VALUES (1)")
        release.join()
