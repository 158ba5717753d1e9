"""Client sessions, which make each entry take effect exactly once (rule: applied once; dissertation section 6.3).

Recent sessions and their results are stored in the apply metadata row, and the rest in the checkpoint (applied.py).

Everything here is determined by the log alone: sessions expire by log time, and the limits are constants.
"""

import contextlib
import os
import socket
import sys
from collections.abc import Callable, Iterator
from functools import lru_cache
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec
from django.apps import apps
from django.core.management import get_commands

from raftlog.apply.failures import REFUSED_OTHERWISE, SESSION_EXPIRED
from raftlog.apply.metadata.applied import Applied, read_applied
from raftlog.apply.transactions.fragments import EXPIRE, FRAGMENT_TABLE, FRAGMENT_TTL
from raftlog.raft.consensus.entries import ClientHeader
from raftlog.raft.server.ports import APPLIED, REFUSED, UNKNOWN, Outcome

SESSION_TTL: Final = 24 * 3600 * 1_000_000  # microseconds of log time without an entry, after which a session expires
MAX_SESSIONS: Final = 16_384  # beyond this, the session that has been idle longest is evicted
MAX_SEQUENCE: Final = 2**63 - 1  # what the databases can store
MAX_RESULTS: Final = 65_536  # stored results of one session. The client acknowledges the ones that it has received
MAX_RECENT_BYTES: Final = 2_500  # beyond this, recent sessions move to the checkpoint, so the row fits in one page

_UNKNOWN_SESSION: Final = "its client session is unknown, or has expired"

NONE_RESULT: Final = msgspec.msgpack.encode(None)
# Each open session has a row. `opened_by` names the session's program and host, for display.
SESSION_TABLES: Final = (
    "CREATE TABLE IF NOT EXISTS raftlog_clientsession (session {bytes} NOT NULL PRIMARY KEY, opened_index bigint NOT "
    "NULL, last_log_time bigint NOT NULL, acknowledged_below bigint NOT NULL, opened_by text NOT NULL){options}",
    "CREATE TABLE IF NOT EXISTS raftlog_sessionresult (session {bytes} NOT NULL, sequence bigint NOT NULL, status "
    "smallint NOT NULL, entry_index bigint NOT NULL, result {bytes} NOT NULL, PRIMARY KEY (session, sequence))"
    "{options}",
    FRAGMENT_TABLE,
)


class Result(NamedTuple):
    """How an entry ended. `at` is the index of the entry that had the effect."""

    status: int
    at: int
    result: bytes


class Session(msgspec.Struct, array_like=True):
    """The client session of a process that proposes entries. Changes are saved with Sessions._store()."""

    opened_index: int
    last_log_time: int  # of the session's newest entry; the session expires by this time
    acknowledged_below: int  # every lower sequence number was answered, and its result discarded
    last_stored: int  # the checkpoint has no result of a higher sequence
    results: dict[int, Result] = {}  # the results since the checkpoint, by sequence; none is acknowledged


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(dict[bytes, Session]).decode


class Sessions:
    """The sessions as one database transaction sees and changes them, in its thread. A rollback drops this object.

    `cursor` accepts Django's placeholders. `encoded` holds the recent sessions from the apply metadata row.
    """

    def __init__(self, cursor: Any, encoded: bytes) -> None:
        self._cursor = cursor
        # The sessions with an entry since the checkpoint. `encoded` mirrors them. Changes: _store(), _checkpoint().
        self.recent = _decode(encoded) if encoded else {}
        self.encoded = encoded

    def once(self, header: ClientHeader, log_time: int, run: Callable[[], Result]) -> Result:
        """Return the result of `run()`, the stored result if the entry is a duplicate, or an unrecorded refusal.

        If `run()` raises, no session is changed.
        """
        session = self.find(header.session)
        known = self._known_result(session, header, log_time)
        result = known or run()
        if session is not None and not _refusal(session, header, log_time):
            self._store(session, header, log_time, None if known else result)
        return result

    def lookup(self, header: ClientHeader, log_time: int) -> Result | None:
        """Return the stored result of a proposal or the reason to refuse it, or None if it may take effect."""
        return self._known_result(self.find(header.session), header, log_time)

    def record(self, header: ClientHeader, log_time: int, result: Result) -> None:
        """Store the result of a proposal for which lookup() has returned None before this entry."""
        session = self.find(header.session)
        assert session is not None
        self._store(session, header, log_time, result)

    def _known_result(self, session: Session | None, header: ClientHeader, log_time: int) -> Result | None:
        if session is None:
            return refused(_UNKNOWN_SESSION, SESSION_EXPIRED)
        if known := _refusal(session, header, log_time) or self._result(header.session, session, header.sequence):
            return known
        below = _acknowledged_below(session, header)
        at_most = len(session.results) + max(session.last_stored + 1 - below, 0)
        if at_most >= MAX_RESULTS and self.count_results(header.session, session, below) >= MAX_RESULTS:
            return refused(f"{MAX_RESULTS} results of its client session are not acknowledged")
        return None

    def _store(self, session: Session, header: ClientHeader, log_time: int, result: Result | None) -> None:
        below = _acknowledged_below(session, header)
        # A later call of its group may have acknowledged the result.
        if result is not None and header.sequence >= below:
            session.results[header.sequence] = result
        if below > session.acknowledged_below:
            session.results = {known: kept for known, kept in session.results.items() if known >= below}
        session.last_log_time, session.acknowledged_below = log_time, below
        self.recent[header.session] = session
        self.encoded = _encode(self.recent)
        if len(self.encoded) > MAX_RECENT_BYTES:
            self._checkpoint()

    def open(self, session_id: bytes, index: int, log_time: int, program: bytes = b"") -> Result:
        """Apply an OPEN_SESSION entry. If the session is open already, only its `last_log_time` moves.

        Expired sessions and fragments are also removed here, at an entry, so that the removal is the same on every
        node.
        """
        self._checkpoint()
        self._remove("WHERE last_log_time < %s", log_time - SESSION_TTL)
        self._cursor.execute(EXPIRE, [log_time - FRAGMENT_TTL])
        known = self.find(session_id)
        if known is None and self.count() >= MAX_SESSIONS:
            self._remove("ORDER BY last_log_time, opened_index LIMIT 1")
        self._cursor.execute(
            "INSERT INTO raftlog_clientsession VALUES (%s, %s, %s, 0, %s)"
            " ON CONFLICT (session) DO UPDATE SET last_log_time = excluded.last_log_time",
            [session_id, index, log_time, program_of(program)],
        )
        return Result(APPLIED, known.opened_index if known else index, NONE_RESULT)

    def set_time_back(self, log_time: int, by: int) -> None:
        """Adjust the sessions so that they keep their age after log time was set back by `by`, to `log_time`."""
        self._checkpoint()
        sql = "UPDATE raftlog_clientsession SET last_log_time = last_log_time - %s WHERE last_log_time > %s"
        self._cursor.execute(sql, [by, log_time])

    # Queries

    def find(self, session_id: bytes) -> Session | None:
        if session_id in self.recent:
            return self.recent[session_id]
        rows = self._rows(
            "SELECT opened_index, last_log_time, acknowledged_below, (SELECT coalesce(max(sequence), -1)"
            " FROM raftlog_sessionresult WHERE session = s.session) FROM raftlog_clientsession s WHERE session = %s",
            session_id,
        )
        return Session(*rows[0]) if rows else None

    def outcome(self, key: bytes) -> Outcome | None:
        """Return the outcome of the proposal with this key, or None if it wasn't applied or has been discarded."""
        session, sequence = self.find(key[:16]), int.from_bytes(key[16:], "big")
        if session is not None and sequence == 0:
            return Outcome(key, APPLIED, session.opened_index, NONE_RESULT)
        result = self._result(key[:16], session, sequence) if session else None
        return Outcome(key, *result) if result else None

    def outcome_after_snapshot(self, key: bytes) -> Outcome | None:
        """Return a proposal's outcome after a snapshot was installed.

        Unlike outcome(), this gives UNKNOWN if the session is gone, because a refusal would imply that nothing was
        done.
        """
        if any(key[16:]) and self.find(key[:16]) is None:
            return Outcome(key, UNKNOWN, 0, refused("its client session ended while this node was behind").result)
        return self.outcome(key)

    def count(self) -> int:
        return int(self._rows("SELECT count(*) FROM raftlog_clientsession")[0][0])

    def count_results(self, session_id: bytes, session: Session, first: int) -> int:
        """Return how many results the session has from the sequence number `first` on."""
        sql = "SELECT count(*) FROM raftlog_sessionresult WHERE session = %s AND sequence >= %s"
        return int(self._rows(sql, session_id, first)[0][0]) + sum(known >= first for known in session.results)

    def _result(self, session_id: bytes, session: Session, sequence: int) -> Result | None:
        if session.acknowledged_below <= sequence <= session.last_stored:
            sql = "SELECT status, entry_index, result FROM raftlog_sessionresult WHERE session = %s AND sequence = %s"
            for status, index, result in self._rows(sql, session_id, sequence):
                return Result(status, index, bytes(result))
        return session.results.get(sequence)

    # The tables

    def _checkpoint(self) -> None:
        """Move the recent sessions into the tables."""
        recent, self.recent, self.encoded = self.recent.items(), {}, b""
        self._cursor.executemany(
            "UPDATE raftlog_clientsession SET last_log_time = %s, acknowledged_below = %s WHERE session = %s",
            [(session.last_log_time, session.acknowledged_below, key) for key, session in recent],
        )
        self._cursor.executemany(
            "DELETE FROM raftlog_sessionresult WHERE session = %s AND sequence < %s",
            [(key, session.acknowledged_below) for key, session in recent],
        )
        self._cursor.executemany(
            "INSERT INTO raftlog_sessionresult VALUES (%s, %s, %s, %s, %s)",
            [(key, sequence, *result) for key, session in recent for sequence, result in session.results.items()],
        )

    def _remove(self, which: str, *parameters: int) -> None:
        for table in ("raftlog_sessionresult", "raftlog_clientsession"):
            sql = f"DELETE FROM {table} WHERE session IN (SELECT session FROM raftlog_clientsession {which})"
            self._cursor.execute(sql, parameters)

    def _rows(self, sql: str, *parameters: object) -> Any:
        self._cursor.execute(sql, parameters)
        return self._cursor.fetchall()


def _acknowledged_below(session: Session, header: ClientHeader) -> int:
    return max(session.acknowledged_below, min(header.acknowledged_below, header.sequence))


def _refusal(session: Session, header: ClientHeader, log_time: int) -> Result | None:
    """Return the refusal of a proposal that must not even keep its session alive, or None."""
    sequence, below = header.sequence, _acknowledged_below(session, header)
    if log_time - session.last_log_time > SESSION_TTL:
        return refused(_UNKNOWN_SESSION, SESSION_EXPIRED)
    if sequence > MAX_SEQUENCE:
        return refused(f"sequence {sequence} is above {MAX_SEQUENCE}")
    if sequence < below:
        return refused(f"sequence {sequence}, below {below}, was answered before and is forgotten")
    return None


@contextlib.contextmanager
def read_sessions(connection: Any, applied: Applied | None = None) -> Iterator[Sessions]:
    """Yield the sessions in the database of a Django connection, for reading only. Pass `applied` if you have it."""
    with connection.cursor() as cursor:
        yield Sessions(cursor, (applied or read_applied(connection)).sessions)


def refused(text: str, name: str = REFUSED_OTHERWISE) -> Result:
    """Return the result of a refused proposal.

    The proposing process adds the remedy to `text`: see client/refusals.py.
    """
    return Result(REFUSED, 0, msgspec.msgpack.encode((name, text)))


# A human-readable description of the program that opened a session

MAX_PROGRAM_BYTES: Final = 200

_program_name = ""  # see name_this_program()


def name_this_program(name: str) -> None:
    """Use `name` instead of the command line, which a forked process shares with its parent."""
    global _program_name
    _program_name = name


def this_program() -> str:
    """Describe this process, for example as "manage.py runserver (process 4711) on web-1".

    Other arguments are left out, because they may be secrets.
    """
    return _describe_program((_program_name,) if _program_name else tuple(sys.argv[:3]), os.getpid(), apps.apps_ready)


@lru_cache(maxsize=1)
def _describe_program(arguments: tuple[str, ...], pid: int, knows_commands: bool) -> str:
    """Build the text for this_program().

    This is cached, because every transaction and every applied batch names its program when it takes a lock.
    """
    path = Path(arguments[0] if arguments else "")
    words = [path.parent.name if path.name == "__main__.py" else path.name or "python"]
    if knows_commands and (command := "".join(arguments[1:2])) in get_commands():
        subcommand = arguments[2:3] if command == "raft" else []
        words += [command, *(word for word in subcommand if not word.startswith("-"))]
    return f"{' '.join(words)[:100]} (process {pid}) on {socket.gethostname()[:60]}"


def program_of(body: bytes) -> str:
    """Return the program that an entry names, as text that every database can store."""
    return bytes(body[:MAX_PROGRAM_BYTES]).decode(errors="replace").replace("\0", "")
