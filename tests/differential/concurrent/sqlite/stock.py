"""The stock side: one SQLite database in WAL mode, and every way in which raftlog may differ from it.

1. Outside a transaction, a read may see an older state: see _read().
2. A deferred transaction that has read may wait or succeed where SQLite fails at once: see _upgrade().
3. Any of several waiters may get the lock: see settle().

In one more, raftlog always differs, so this side is made to do the same:

4. An insert that ON CONFLICT skips or turns into an update leaves no gap after the commit: see _return_unused_keys().

Python cannot observe SQLite's busy handler. Connections here have none, and a client rests where SQLite would call it:
whenever the database is busy, unless its transaction has read. test_concurrent.py checks this against SQLite.
"""

import re
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

from django.db import IntegrityError, OperationalError, connections
from django.db.backends.sqlite3.base import SQLiteCursorWrapper

from raftlog.testing.cluster.databases import STOCK, make_wrapper
from tests.differential.concurrent.client import Client, State
from tests.differential.concurrent.play import Record, Side
from tests.differential.concurrent.run import Choices
from tests.differential.concurrent.sqlite import schema

MAX_AGE: Final = 1.0  # seconds that a read may lag

_TAKES_LOCK = re.compile(r"INSERT|UPDATE|DELETE|BEGIN (IMMEDIATE|EXCLUSIVE)")
_TRACK_HIGHEST_KEY: Final = """
    CREATE TABLE highest AS SELECT max(id) AS id FROM item;
    CREATE TRIGGER inserted AFTER INSERT ON item BEGIN UPDATE highest SET id = max(id, NEW.id); END;
"""


@dataclass(frozen=True)
class Version:
    """A copy of the database after a commit, and the number of the record in which that happened."""

    copy: sqlite3.Connection
    record: int


@dataclass
class Session:
    """What the model knows of one client."""

    oldest: int = 0  # the oldest version that it may still read
    raw: sqlite3.Connection | None = None  # its newest connection
    statements: list[tuple[str, Any]] = field(default_factory=list)  # of its transaction, after BEGIN

    @property
    def reads(self) -> list[tuple[str, Any]]:
        return [(sql, parameters) for sql, parameters in self.statements if sql.startswith("SELECT")]


class Stock(Side):
    """Only one client runs at a time, so nothing here needs a lock. It must be closed."""

    names = schema.NAMES

    def __init__(self, path: Path, choices: Choices, timed: Sequence[Record]) -> None:
        super().__init__()
        self._path = path
        self._choices = choices
        self._timed = timed
        self._observer = sqlite3.connect(path, timeout=0, isolation_level=None, check_same_thread=False)
        self._observer.execute("PRAGMA journal_mode = WAL")
        self._observer.executescript(_TRACK_HIGHEST_KEY)
        self._sessions: dict[int, Session] = {}  # by host
        self._versions: list[Version] = []
        self._data_version = None
        self._notice_commit()

    def close(self) -> None:
        self._observer.close()
        for version in self._versions:
            version.copy.close()

    @contextmanager
    def connected(self, host: int) -> Iterator[None]:
        self._sessions[host] = Session()
        connection = connections["default"] = make_wrapper("default", STOCK, self._path)
        with connection.execute_wrapper(partial(self._execute, host)):
            yield

    def settle(self, resumed: Client) -> None:
        """Difference 3: when the lock becomes free, any waiter may be next."""
        while True:
            self.wait_for(lambda: not self.running())
            if self._notice_commit() or (resumed.step is not None and resumed.step.kind == "boundary"):
                self._catch_up(self._sessions[resumed.host])
            waiting = [client for client in self.clients if client.state is State.WAITING]
            if not waiting or self.is_locked():
                return
            resumed = self._choices.choose(waiting)
            resumed.resume()

    def is_locked(self) -> bool:
        try:
            self._observer.execute("BEGIN IMMEDIATE")
        except sqlite3.OperationalError:
            return True
        self._observer.execute("ROLLBACK")
        return False

    def sleep(self, seconds: float) -> None:
        """Only raftlog's times count."""

    def contents(self) -> tuple[str, ...]:
        return schema.contents(self._path)

    def _notice_commit(self) -> bool:
        before, self._data_version = self._data_version, self._observer.execute("PRAGMA data_version").fetchone()
        if before != self._data_version:
            self._return_unused_keys()
            self._versions.append(Version(sqlite3.connect(":memory:", check_same_thread=False), len(self.records)))
            self._observer.backup(self._versions[-1].copy)
        return before != self._data_version

    def _return_unused_keys(self) -> None:
        """Difference 4: SQLite's counter also counts the keys of rows that were never inserted. Entries do not."""
        self._observer.execute("UPDATE sqlite_sequence SET seq = (SELECT id FROM highest) WHERE name = 'item'")

    def _catch_up(self, session: Session) -> None:
        session.oldest = len(self._versions) - 1

    # In the clients' threads

    def _execute(
        self, host: int, execute: Callable[..., Any], sql: str, parameters: Any, many: bool, context: Any
    ) -> Any:
        client, session = self.clients[host], self._sessions[host]
        raw, run = client.connection.connection, partial(execute, sql, parameters, many, context)
        if client.step.kind == "timeout":
            return run()  # with SQLite's own busy handler
        if raw is not session.raw:
            session.raw = raw
            raw.execute("PRAGMA busy_timeout = 0")
            self._catch_up(session)
        if not raw.in_transaction:
            session.statements.clear()
            if sql.startswith("SELECT"):
                context["cursor"].cursor = self._read(session, sql, parameters).cursor(SQLiteCursorWrapper)
                return run()
        try:
            result = self._when_free(client, session, run)
        except IntegrityError:
            self._catch_up(session)
            raise
        if _TAKES_LOCK.match(sql) or (sql.startswith("SELECT") and not session.reads):
            self._catch_up(session)
        if not sql.startswith("BEGIN"):
            session.statements.append((sql, parameters))
        return result

    def _when_free(self, client: Client, session: Session, run: Callable[[], Any]) -> Any:
        while True:
            try:
                return run()
            except OperationalError as error:
                if not getattr(error.__cause__, "sqlite_errorname", "").startswith("SQLITE_BUSY"):
                    raise
                if not session.reads:
                    client.rest(State.WAITING)
                elif not self._upgrade(client, session):
                    raise

    def _read(self, session: Session, sql: str, parameters: Any) -> sqlite3.Connection:
        """Difference 1: choose the version that a read outside a transaction sees.

        It is no older than the client's connection, request or task, nor than anything that the client has seen or
        written. If a commit has replaced it, that was acknowledged at most MAX_AGE before the read.
        """
        last = len(self._timed) - 1  # a run that has already differed can be longer than raftlog's
        began = self._timed[min(len(self.records), last)].began
        options: dict[str, int] = {}  # each possible result, and the oldest version that gives it
        for number in range(session.oldest, len(self._versions)):
            following = self._versions[number + 1 : number + 2]
            if not following or began - self._timed[min(following[0].record, last)].ended <= MAX_AGE:
                options.setdefault(repr(_run(self._versions[number].copy, [(sql, parameters)])), number)
        session.oldest = self._choices.choose(list(options.values()))
        return self._versions[session.oldest].copy

    def _upgrade(self, client: Client, session: Session) -> bool:
        """Difference 2: SQLite has refused the first write of a transaction that has read. Return whether to retry it.

        The transaction may fail now, or wait for the lock. With the lock, it must fail if any read would now give other
        rows. Otherwise it may still fail, or continue as if it had begun with the lock.
        """
        if self._choices.choose(("wait", "fail")) == "fail":
            return False
        raw = client.connection.connection
        seen = _run(raw, session.reads)
        raw.execute("ROLLBACK")
        if self.is_locked():
            client.rest(State.WAITING)
        raw.execute("BEGIN IMMEDIATE")
        _run(raw, session.statements)  # for its savepoints
        return _run(raw, session.reads) == seen and self._choices.choose(("continue", "fail")) == "continue"


def _run(raw: sqlite3.Connection, statements: list[tuple[str, Any]]) -> list[Any]:
    return [raw.cursor(SQLiteCursorWrapper).execute(*statement).fetchall() for statement in statements]
