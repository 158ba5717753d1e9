"""The state machine: committed entries become rows of the database, in order, and exactly once.

Many entries share a database transaction, which also moves the applied index. A batch is run in up to three modes:

- *together*, without savepoints;
- *guarded*, after a failure: again from its beginning, with a savepoint for each entry;
- *alone*: one entry whose verdict only a commit can give (foreign_keys.py).

An entry gets the same verdict in all three. So it does not matter that the batches of two nodes differ.

No entry is ever skipped. While the database is unavailable, apply tries again. An entry that the database rejects is
held until the other hosts' results are known (held.py). At an entry that this node cannot read, apply stops.

Signals and on_commit hooks fire on every node, after the commit of the batch. Code asks `is_applying()` there.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from typing import Final

from django.db import IntegrityError, connections
from django.db.utils import Error as DjangoDatabaseError

from raftlog.conf import load_settings
from raftlog.consensus.entries import (
    EntryBatch,
)
from raftlog.exceptions import (
    ApplyStopped,
    DatabaseReplaced,
    NodeCannotApply,
    NotProposed,
    UnknownEntry,
)
from raftlog.log_fields import log_fields
from raftlog.runtime.ports import Outcome
from raftlog.state_machine.batch import Run, after_commit
from raftlog.state_machine.commands.context import is_applying
from raftlog.state_machine.commands.registry import Registry, registry
from raftlog.state_machine.connection import ApplyConnection
from raftlog.state_machine.dispatch import REBUILD_ADVICE, Dispatcher, Rejection
from raftlog.state_machine.failures import is_infrastructure, is_refusal, lacks_schema
from raftlog.state_machine.held import Held, Watch
from raftlog.state_machine.metadata.applied import NOT_ALONE, Applied, read_applied
from raftlog.state_machine.metadata.changes import FeedWriter
from raftlog.state_machine.metadata.running_hash import History
from raftlog.state_machine.metadata.sessions import read_sessions
from raftlog.state_machine.metadata.tables import ensure_tables, read_diverged, write_diverged
from raftlog.state_machine.port import Mode, RetryBatch, port_of

__all__ = ["DatabaseStateMachine", "is_applying"]
logger = logging.getLogger("raftlog.apply")

FIRST_RETRY: Final = 0.05  # seconds until an unavailable database is tried again; doubled up to LAST_RETRY
LAST_RETRY: Final = 2.0
GUARDED_BATCHES: Final = 8  # how many batches are guarded from the start after one had a failure


class DatabaseStateMachine:
    """Implements ports.StateMachine over `connections[alias]`.

    Any thread may make it, and read `last_applied`, `fingerprint_since`, `session_count`, `healthy`, `last_error` and
    `watch`, without a lock. Only the thread that applies changes fields and calls methods, unless these say otherwise.
    """

    max_entries = 256  # one transaction of about 25 to 250 ms
    gathers = True

    def __init__(
        self, alias: str = "default", *, commands: Registry = registry, is_leader: Callable[[], bool] = lambda: False
    ) -> None:
        self.alias = alias
        self.is_leader = is_leader
        # False while the database is unavailable, an entry is held, or apply has stopped. `last_error` says why.
        self.healthy = True
        self.last_error = ""
        self._look_error: str | None = None  # a `last_error` that notice_other_writers() alone caused, and may clear
        # Called with the reason when this node's code is too old for an entry. Then apply() waits until the node stops.
        # None: apply() raises instead. The node sets it once, before apply starts.
        self.on_unknown_entry: Callable[[str, type[NotProposed]], None] | None = None
        self._commands = commands
        self.session_count = 0  # how many sessions are open. Changes: _load(), _finish()
        # None until _open() or reopen() first needs it, and after close().
        self._database: ApplyConnection | None = None
        self._stopping = threading.Event()  # set by stop(), and never cleared
        # A transaction whose commit has begun. It stays here if the answer is lost: _open() looks into the database.
        self._committing: Run | None = None
        # How many of the next batches begin in Mode.GUARDED. Changes: apply(), first_mode().
        self._guarded_left = 0
        self.feed = FeedWriter(load_settings().change_feed_entries)
        # Where the database stands, as of the last commit. Changes: _finish(), _start_over().
        self._applied, diverged = self._load()
        # Messages to and from the thread that compares nodes.
        self.watch = Watch(History(self._applied.index, self._applied.fingerprint), diverged)
        # Whether the database itself says that it has diverged, so that a restart knows it.
        # Changes: notice_other_writers(), _start_over().
        self._is_marked = bool(diverged)

    def _load(self) -> tuple[Applied, str]:
        connection = connections[self.alias]
        port = port_of(connection)
        port.begin_filling()  # no application opens a file that is made now
        was_open = connection.connection is not None
        with port.applying():
            ensure_tables(self.alias)
            applied, diverged = read_applied(connection), read_diverged(connection)
            if not port.captures:
                self.feed.bound = 0
            self.feed.begin(connection, applied.index)
            with read_sessions(connection) as sessions:
                self.session_count = sessions.count()
        if not was_open:
            connection.close()
        return applied, diverged

    @property
    def last_applied(self) -> int:
        return self._applied.index

    @property
    def captures(self) -> bool:
        """Whether ENGINE is one of raftlog's. Otherwise there is no running hash. Thread-safe."""
        return port_of(connections[self.alias]).captures

    def waits_for(self) -> str:
        """Which program keeps this thread from writing, in words; "" if none does. Thread-safe."""
        database = self._database  # read once: close() may set it to None meanwhile
        return database.transactions.waits_for() if database is not None else ""

    @property
    def release(self) -> str:
        """The database system and its version; "" while it is not open. Thread-safe."""
        return getattr(self._database, "release", "")

    @property
    def fingerprint_since(self) -> int:
        """The running hash covers the entries after this index."""
        return self._applied.fingerprint_since

    def position(self) -> tuple[str, int, int]:
        """(cluster id, applied index, its term): the point of the log at which the database stands."""
        return self._applied.cluster_id, self._applied.index, self._applied.term

    # Another database (snapshots/make.py)

    def disconnect(self) -> None:
        """Close the connection, so that a snapshot can replace the database. Called by the thread that applies."""
        if self._database is not None:
            self._database.close()

    def database_replaced(self) -> None:
        """A snapshot was installed: go on from what it holds. Called by the thread that applies."""
        self._start_over()
        database, _ = self._open()
        database.was_changed_elsewhere()  # asked once, so that the next look does not blame another program for this

    def outcomes(self, keys: list[bytes]) -> list[Outcome]:
        """The outcome of each proposal in `keys` that the database has applied, also before it came as a snapshot."""
        with read_sessions(self._open()[0].connection) as sessions:
            return list(filter(None, map(sessions.outcome_after_snapshot, keys)))

    def stop(self) -> None:
        """End every wait. apply() raises ApplyStopped, which a stopping node drops: it needs no remedy. Thread-safe."""
        self._stopping.set()
        self.watch.stop()

    def close(self) -> None:
        if self._database is not None:
            if self.watch.diverged and not self._is_marked:
                self.notice_other_writers()
            self._database.close()
            self._database = None

    def apply(self, batch: EntryBatch) -> list[Outcome]:
        """See ports.StateMachine. Raises ValueError where `batch` does not start at last_applied + 1."""
        if batch.first_index != self.last_applied + 1:
            raise ValueError(
                f"entries from {batch.first_index} on given, {self.last_applied} was applied last: a bug in raftlog"
            )
        self._stop_if_diverged()
        outcomes: list[Outcome] = []
        mode = self.first_mode()
        delay = FIRST_RETRY
        while self.last_applied < batch.last_index:
            try:
                run = self._apply_some(batch.slice(self.last_applied + 1, batch.last_index), mode)
                outcomes += run.outcomes
                if run.schema_index:
                    self.watch.confirm(run.schema_index)
                self._stop_if_diverged()
                mode = Mode.ALONE if run.cut else Mode.GUARDED if mode is Mode.ALONE else mode
                delay = FIRST_RETRY
            except RetryBatch as again:
                mode = again.mode
                self._guarded_left = GUARDED_BATCHES
            except Held as held:
                self._unhealthy(f"entry {held.index}, which is held until a majority's running hash is known: {held}")
                self.watch.hold(held)
                self._stop_if_diverged()
                if self._stopping.is_set():
                    raise ApplyStopped(f"stopped while entry {held.index} was held") from held
            except ApplyStopped as stopped:
                self._unhealthy(str(stopped))
                if isinstance(stopped, UnknownEntry) and self.on_unknown_entry is not None:
                    self.on_unknown_entry(str(stopped), NodeCannotApply)
                    self._stopping.wait()
                raise
            except DjangoDatabaseError as error:
                self._wait_for_database(error, f"entries {self.last_applied + 1}-{batch.last_index}", delay)
                delay = min(delay * 2, LAST_RETRY)
        return outcomes

    def first_mode(self) -> Mode:
        """The mode in which a batch begins. After a failure more failures are likely, so some batches are guarded."""
        if not self._guarded_left:
            return Mode.TOGETHER
        self._guarded_left -= 1
        return Mode.GUARDED

    # One database transaction

    def _apply_some(self, part: EntryBatch, mode: Mode) -> Run:
        """Apply `part`, or its first entries, in one transaction.

        Raises RetryBatch, Held, ApplyStopped, database errors.
        """
        database, committed = self._open()
        if committed is not None:
            return committed
        if mode is Mode.ALONE:
            part = part.slice(part.first_index, part.first_index)
        try:
            run = self._transact(database, part, mode, None)
        except DjangoDatabaseError as error:
            if not isinstance(error, IntegrityError) and not is_refusal(error):
                raise
            if lacks_schema(error) and not database.port.captures:
                raise  # each host migrates by itself, so this one may still do it
            # The database has rejected the whole transaction, for example at its commit. Find the entry to blame.
            is_certain = isinstance(error, IntegrityError) and bool(self._committing or error is database.failure)
            self._committing = None
            if mode is not Mode.ALONE:
                raise RetryBatch(Mode.ALONE) from error
            run = self._transact_failed(database, part, Rejection(error, is_certain))
        self._finish(run)
        return run

    def _transact_failed(self, database: ApplyConnection, part: EntryBatch, rejection: Rejection) -> Run:
        """Record `rejection` as the result of the one entry in `part`."""
        try:
            return self._transact(database, part, Mode.ALONE, rejection)
        except IntegrityError as error:
            raise ApplyStopped(
                f"raftlog's own tables refused entries from {part.first_index} on: {error}. {REBUILD_ADVICE}"
            ) from error

    def _transact(self, database: ApplyConnection, part: EntryBatch, mode: Mode, rejection: Rejection | None) -> Run:
        with database.transaction(mode, part.payloads) as cursor:
            run = Run(cursor, self._applied, mode)
            Dispatcher(database, run, self._commands, self.watch, rejection).run_entries(part)
            database.end(mode)
            run.write(cursor, database.transactions.close_versions(run.applied.index), self.feed)
            run.hooks = database.take_hooks()
            self._committing = run
        return run

    # After the commit

    def _finish(self, run: Run) -> None:
        """The transaction of `run` is in the database."""
        self._committing = None
        self.session_count = run.session_count or self.session_count
        self._applied = run.applied
        self.watch.history.extend(run.links, run.applied.index)
        if not self.healthy:
            logger.warning(
                "applying again, up to entry %d (%s)",
                run.applied.index,
                self.last_error,
                extra=log_fields("apply_resumed", index=run.applied.index),
            )
            self.healthy, self.last_error = True, ""
        after_commit(run, self.is_leader, DatabaseStateMachine)
        if isinstance(run.cut, ApplyStopped):
            raise run.cut

    # Between batches, and where this database has diverged (rule: fingerprints)

    def notice_other_writers(self) -> None:
        """Look whether another program has written this database. Raises DatabaseReplaced, NeedsSnapshot."""
        try:
            database, _ = self._open()
            if self.watch.diverged and not self._is_marked:
                write_diverged(database.connection, self.watch.diverged)
                self._is_marked = True
            if database.was_changed_elsewhere():
                self.watch.changed_elsewhere(self.last_applied)
            if self.last_error == self._look_error:
                self.healthy, self.last_error = True, ""
            self.watch.raise_if_snapshot_wanted()
        except DjangoDatabaseError as error:
            if isinstance(error, DatabaseReplaced):
                raise
            text = f"{type(error).__name__}: {error}"
            self._look_error = text if self.last_error in ("", self._look_error) else None
            self._unhealthy(text)
            if self._database is not None:
                self._database.close()

    def _stop_if_diverged(self) -> None:
        """Apply nothing more to a database that has diverged. Waits for the node to stop.

        Raises NeedsSnapshot, ApplyStopped.
        """
        self.watch.raise_if_snapshot_wanted()
        if self.watch.diverged:
            more = self.last_applied + 1
            self._unhealthy(f"entries from {more} on: nothing more is applied to a database that has diverged")
            self.notice_other_writers()
            self._stopping.wait()
            raise ApplyStopped(self.watch.diverged)

    # The database, when it is not there

    def _open(self) -> tuple[ApplyConnection, Run | None]:
        """Return the apply connection, and open it first if it is closed.

        The second value is a transaction that turns out to be committed, although the answer to its commit was lost.
        """
        database = self._database = self._database or ApplyConnection(self.alias)
        if database.is_open:
            return database, None
        applied = database.open()
        committing, self._committing = self._committing, None
        if committing is not None and applied == committing.applied:
            self._finish(committing)
            return database, committing
        if applied != self._applied:
            kind = DatabaseReplaced if applied.index < self._applied.index else ApplyStopped
            raise kind(
                f"the database stands at entry {applied.index} of term {applied.term} (cluster {applied.cluster_id!r}),"
                f" but this node had applied entry {self._applied.index}. {NOT_ALONE}"
            )
        return database, None

    def reopen(self) -> None:
        """After DatabaseReplaced: go on from the database that is there now, or make one. Raises ApplyStopped."""
        delay = FIRST_RETRY
        self._database = self._database or ApplyConnection(self.alias)
        while True:
            self._database.close()
            try:
                return self._start_over()
            except DjangoDatabaseError as error:
                self._wait_for_database(error, "anything", delay)
                delay = min(delay * 2, LAST_RETRY)

    def _start_over(self) -> None:
        """Read the position of another database, and forget that of the old one."""
        self._committing = None
        self._applied, diverged = self._load()
        self._is_marked = bool(diverged)
        self.watch.start_over(History(self._applied.index, self._applied.fingerprint), diverged)
        self.healthy, self.last_error = True, ""

    def caught_up(self) -> None:
        """Let applications use the database."""
        port_of(connections[self.alias]).end_filling()

    def _wait_for_database(self, error: DjangoDatabaseError, what: str, delay: float) -> None:
        """Log the error, close the connection, and wait. Raises ApplyStopped if the database is not to blame."""
        text = f"{what}: {type(error).__name__}: {error}"
        self._unhealthy(text)
        database = self._database
        if database is None or not is_infrastructure(error, database.driver_error):
            raise ApplyStopped(f"{text}. Mend that in this host's database, and start the node again") from error
        database.close()
        if self._stopping.wait(delay):
            raise ApplyStopped(f"stopped while the database was unavailable; {text}") from error

    def _unhealthy(self, text: str) -> None:
        if text != self.last_error:
            logger.error("cannot apply %s", text, extra=log_fields("apply_failed", reason=text))
        self.healthy, self.last_error = False, text
