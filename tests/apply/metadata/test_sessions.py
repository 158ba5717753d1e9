"""Sessions are opened, acknowledged, expired and limited identically on every node, also after a restart."""

import sqlite3

import pytest
from django.db import connection
from django.db.backends.sqlite3.base import SQLiteCursorWrapper

from raftlog.apply.administration import dialect_of
from raftlog.apply.metadata import sessions as sessions_module
from raftlog.apply.metadata.sessions import NONE_RESULT, SESSION_TABLES, SESSION_TTL, Result, Sessions, read_sessions
from raftlog.raft.consensus.entries import COMMAND, OPEN_SESSION, client_header, client_payload
from raftlog.raft.server.ports import APPLIED, REFUSED
from tests.apply.log import SESSION, START, apply_all, batch, dump, opened
from tests.apply.machines import new_machine
from tests.apply.warehouse.models import Item


def header(sequence, acknowledged_below=0, session=SESSION, kind=COMMAND):
    return client_header(client_payload(kind, session, sequence, acknowledged_below, b""))


def done(index):
    """The result of a command that was run at `index`, and returned None."""
    return Result(APPLIED, index, NONE_RESULT)


class Transactions:
    """Transactions of apply on tables in memory: `sessions` are those of the open one."""

    def __init__(self):
        self.cursor = sqlite3.connect(":memory:").cursor(SQLiteCursorWrapper)
        for statement in SESSION_TABLES:
            self.cursor.execute(statement.format(**dialect_of("sqlite")))
        self.committed = b""
        self.rollback()

    def commit(self):
        self.cursor.connection.commit()
        self.committed = self.sessions.encoded
        self.sessions = Sessions(self.cursor, self.committed)

    def rollback(self):
        self.cursor.connection.rollback()
        self.sessions = Sessions(self.cursor, self.committed)

    def apply(self, index, log_time=0, **fields):
        """Apply a command at `index`. Returns "run", "repeated" or "refused"."""
        result = done(index)
        answer = self.sessions.once(header(**fields), log_time, lambda: result)
        return "run" if answer is result else {APPLIED: "repeated", REFUSED: "refused"}[answer.status]

    def open_ones(self):
        return {key for (key,) in self.cursor.execute("SELECT session FROM raftlog_clientsession")}


def kept(sessions):
    """The sequences of SESSION whose results are known."""
    return [sequence for sequence in range(1, 12) if sessions.outcome(SESSION + sequence.to_bytes(8, "big"))]


@pytest.fixture(params=[0, 30, 2_500], ids=["in the checkpoint", "in both", "in the row"])
def transactions(request, monkeypatch):
    """A session was opened by entry 1, and the transaction of that entry is still open."""
    monkeypatch.setattr(sessions_module, "MAX_RECENT_BYTES", request.param)
    made = Transactions()
    made.sessions.open(SESSION, 1, 0)
    yield made
    made.cursor.connection.close()


@pytest.mark.parametrize("between", ["nothing", "commit"])
def test_a_repeat_is_not_run_again(transactions, between):
    assert transactions.apply(2, sequence=1) == "run"
    if between == "commit":
        transactions.commit()
    assert transactions.apply(3, sequence=1) == "repeated"
    assert transactions.sessions.once(header(1), 0, pytest.fail) == done(2)


def test_what_is_rolled_back_was_never_there(transactions):
    transactions.commit()
    transactions.apply(2, sequence=1, log_time=5)
    transactions.rollback()
    assert transactions.sessions.find(SESSION).last_log_time == 0
    assert not kept(transactions.sessions)
    assert transactions.apply(2, sequence=1) == "run"


def test_acknowledged_results_are_forgotten_and_a_late_copy_is_refused(transactions):
    for sequence in (1, 2, 3):
        transactions.apply(sequence + 1, sequence=sequence)
    transactions.commit()
    assert transactions.apply(5, sequence=4, acknowledged_below=3) == "run"
    assert transactions.apply(6, sequence=2) == "refused"
    assert transactions.apply(7, sequence=3) == "repeated"
    transactions.commit()
    assert kept(transactions.sessions) == [3, 4]
    assert transactions.apply(8, sequence=1) == "refused"


def test_an_entry_that_acknowledges_itself_is_run_all_the_same(transactions):
    assert transactions.apply(2, sequence=1, acknowledged_below=9) == "run"


def test_a_session_expires_by_log_time(transactions):
    transactions.apply(2, sequence=1, log_time=SESSION_TTL)
    transactions.commit()
    assert transactions.apply(3, sequence=2, log_time=2 * SESSION_TTL) == "run"
    assert transactions.apply(4, sequence=3, log_time=3 * SESSION_TTL + 1) == "refused"
    transactions.commit()
    assert transactions.apply(5, sequence=3, log_time=3 * SESSION_TTL + 1) == "refused"  # it stays expired


def test_a_session_does_not_get_younger_when_log_time_is_set_back(transactions):
    year = 365 * SESSION_TTL
    transactions.sessions.open(SESSION, 2, year)
    transactions.apply(3, sequence=1, log_time=year)
    transactions.commit()
    transactions.sessions.set_time_back(100, year - 50)  # 50 later, log time is set back by nearly a year
    transactions.commit()
    assert transactions.sessions.find(SESSION).last_log_time == 50
    assert transactions.apply(4, sequence=2, log_time=51 + SESSION_TTL) == "refused"


def test_expired_sessions_are_removed_when_another_is_opened(transactions):
    other = b"o" * 16
    transactions.commit()
    transactions.sessions.open(other, 2, SESSION_TTL)
    transactions.commit()
    assert transactions.open_ones() == {SESSION, other}
    third = b"3" * 16
    transactions.sessions.open(third, 3, SESSION_TTL + 1)
    transactions.commit()
    assert transactions.open_ones() == {other, third}


def test_opening_again_changes_nothing_but_the_age(transactions):
    transactions.apply(2, sequence=1)
    transactions.commit()
    assert transactions.sessions.open(SESSION, 7, 10) == done(1)
    assert transactions.apply(8, sequence=1, log_time=11) == "repeated"
    transactions.commit()
    assert transactions.sessions.find(SESSION).last_log_time == 11


def test_unacknowledged_results_are_bounded(transactions, monkeypatch):
    monkeypatch.setattr(sessions_module, "MAX_RESULTS", 3)
    for sequence in (1, 2, 3):
        assert transactions.apply(sequence, sequence=sequence) == "run"
    assert transactions.apply(4, sequence=4) == "refused"
    assert transactions.apply(4, sequence=3) == "repeated"  # repeats are answered
    transactions.commit()
    assert transactions.apply(4, sequence=4) == "refused"
    assert transactions.apply(5, sequence=5, acknowledged_below=2) == "run"


def test_sessions_are_bounded_and_the_one_idle_for_longest_goes(transactions, monkeypatch):
    monkeypatch.setattr(sessions_module, "MAX_SESSIONS", 2)
    other, third = b"o" * 16, b"3" * 16
    transactions.sessions.open(other, 2, 1)
    transactions.apply(3, sequence=1, log_time=2)
    transactions.commit()
    transactions.sessions.open(third, 4, 3)
    transactions.commit()
    assert transactions.open_ones() == {SESSION, third}


def test_a_sequence_that_the_database_cannot_hold_is_refused(transactions):
    assert transactions.apply(2, sequence=2**63) == "refused"


def test_the_tables_say_the_same_as_the_memory(sqlite):
    """After any operations, a machine that reads the tables again has the same sessions."""
    machine = new_machine("default")
    log = opened()
    for name in "abcde":
        repeated = log.add_item(name)
    log.add_item("a")  # this one fails
    log.add_item("f", acknowledged_below=4)
    log.add_item("g", acknowledged_below=6)
    payloads = [*log.payloads, repeated]
    apply_all(machine, payloads, [6, 2, 1, 1])
    expired = START + SESSION_TTL + 1
    with read_sessions(connection) as sessions:
        assert kept(sessions) == [6, 7, 8]
    for at in (expired - 1, expired, expired + 5):
        again = new_machine("default")
        assert (again._applied, again.session_count) == (machine._applied, machine.session_count)
        newcomer = client_payload(
            kind=OPEN_SESSION, session=at.to_bytes(16, "big"), sequence=0, acknowledged_below=0, body=b""
        )
        machine.apply(batch([newcomer], machine.last_applied + 1, log_time=at))
    assert SESSION not in [row[0] for row in dump()["raftlog_clientsession"]]
    assert not dump()["raftlog_sessionresult"]
    assert Item.objects.count() == 7


def test_a_session_names_its_program_and_host(database):
    program = b"manage.py runserver (process 7) on web-1\0\xff" + 300 * b"x"
    machine = new_machine("default")
    apply_all(
        machine,
        [
            *opened().payloads[:-1],
            client_payload(kind=OPEN_SESSION, session=SESSION, sequence=0, acknowledged_below=0, body=program),
        ],
    )
    (row,) = dump()["raftlog_clientsession"]
    assert row[-1].startswith("manage.py runserver (process 7) on web-1\ufffdxxx")
    assert len(row[-1]) < 200
