"""The state machine: applies committed entries to the database, in order and exactly once.

A batch of entries shares one database transaction, which also advances the applied index. There are three modes:

- *together*: without savepoints.
- *guarded*: after a failure, the batch is retried from the start with a savepoint for each entry.
- *single*: one entry that changes the schema, takes long, or whose result is only known at commit.

An entry has the same result in every mode, so it doesn't matter that nodes batch entries differently.

No entry is ever skipped. Apply retries while the database is unavailable, holds an entry that the database rejects
until the other hosts' results are known (held.py), and stops at an entry that this node cannot read.

Apply runs none of the project's code. A command has run before, and the command's entry has the rows
(rule: commands run once).
"""

import logging
import threading
from collections import deque
from collections.abc import Callable
from typing import Final

from django.db import IntegrityError, connections
from django.db.utils import Error as DjangoDatabaseError

from raftlog.apply.batch import BatchEffects
from raftlog.apply.connection import ApplyConnection
from raftlog.apply.dispatch import REBUILD_ADVICE, Dispatcher
from raftlog.apply.failures import is_cancellation, is_damage, is_deadlock, is_full_disk, is_infrastructure, is_refusal
from raftlog.apply.held import Held, Watch
from raftlog.apply.metadata.applied import OTHER_APPLIER_ADVICE, Applied, read_applied
from raftlog.apply.metadata.changes import FeedWriter
from raftlog.apply.metadata.running_hash import HashHistory
from raftlog.apply.metadata.sessions import read_sessions
from raftlog.apply.metadata.tables import ensure_tables, read_diverged, write_diverged
from raftlog.apply.modes import Mode, RetryBatch
from raftlog.apply.port import port_of
from raftlog.apply.transactions.write_set import UpkeepStatement
from raftlog.conf import current_settings
from raftlog.exceptions.apply import ApplyStopped, DatabaseReplaced, UnknownEntry
from raftlog.raft.consensus.entries import TRANSACTION, EntryBatch
from raftlog.raft.server.ports import ApplyProgress, Outcome
from raftlog.raft.server.problems import Problem, ProblemCode
from raftlog.utils.log_fields import log_fields
from raftlog.utils.redaction import error_without_values

logger = logging.getLogger("raftlog.apply")

FIRST_RETRY: Final = 0.05  # seconds before retrying an unavailable database; doubles up to LAST_RETRY
LAST_RETRY: Final = 2.0
GUARDED_BATCHES: Final = 8  # the number of batches that start in guarded mode after a failure


def _next_mode(mode: Mode, effects: BatchEffects) -> Mode:
    """Return the mode for the rest of a batch, after a transaction in `mode` has committed."""
    if isinstance(effects.cut, RetryBatch):
        return effects.cut.mode
    return Mode.GUARDED if mode is Mode.SINGLE else mode


def _has_only_transactions(batch: EntryBatch) -> bool:
    return all(payload[0] == TRANSACTION for payload in batch.payloads)


def _code_of(error: Exception) -> ProblemCode:
    if isinstance(error, UnknownEntry):
        return ProblemCode.UNKNOWN_ENTRY
    if is_damage(error):
        return ProblemCode.DATABASE_DAMAGED
    return ProblemCode.DATABASE_FULL if is_full_disk(error) else ProblemCode.APPLY_FAILS


class DatabaseStateMachine:
    """Implements ports.StateMachine over `connections[alias]`.

    Any thread may create the machine and read `last_applied`, `session_count`, `problem` and `watch`
    without a lock. Unless stated otherwise, only the apply thread changes fields and calls methods.
    """

    max_entries = 256  # one transaction of about 25 to 250 ms
    collects_batches = True

    def __init__(
        self,
        alias: str,
        *,
        on_unknown_entry: Callable[[Problem], None] | None = None,
        progress: ApplyProgress | None = None,
    ) -> None:
        self.alias = alias
        # Set while the database is unavailable, an entry is held, or apply has stopped.
        self.problem: Problem | None = None
        self._check_error: str | None = None  # a `last_error` that notice_other_writers() set and may clear
        self._watched_port: object = None  # the connection's port at the last notice_other_writers()
        # Called with the reason when this node's code is too old for an entry; apply() then waits until the node stops.
        # If None, apply() raises instead.
        self.on_unknown_entry = on_unknown_entry
        # Called with each statement that should run in the background. The node sets this once, before apply starts.
        self.on_upkeep: Callable[[UpkeepStatement], None] = lambda statement: None
        self.progress = progress or ApplyProgress()
        self._primary_epoch = 0  # in which this host is PostgreSQL's primary, as `progress` was last told, or 0
        # Work that needs the database to itself and changes no rows. Any thread may append some.
        self.chores: deque[Callable[[], None]] = deque()
        self.session_count = 0  # how many sessions are open. Changes: _load(), _finish()
        # None until _open() or reopen() first needs the connection, and after close().
        self._database: ApplyConnection | None = None
        self._stopping = threading.Event()  # set by stop(), and never cleared
        # A transaction whose commit has started. If the reply is lost, _open() checks whether the transaction
        # committed.
        self._committing: BatchEffects | None = None
        # How many of the next batches begin in Mode.GUARDED. Changes: apply(), first_mode().
        self._guarded_left = 0
        self.feed = FeedWriter(current_settings().change_feed_entries)
        # The database's log position as of the last commit. Changes: _finish(), _start_over().
        self._applied, diverged = self._load()
        # Shared with the thread that compares nodes.
        self.watch = Watch(HashHistory(self._applied.index, self._applied.fingerprint), diverged)
        # Whether the divergence is recorded in the database, so that the finding survives a restart.
        # Changes: notice_other_writers(), _start_over().
        self._is_divergence_saved = bool(diverged)

    def _load(self) -> tuple[Applied, str]:
        connection = connections[self.alias]
        port = port_of(connection)
        port.begin_filling()  # keep applications from opening a newly created file
        was_open = connection.connection is not None
        with port.applying():
            ensure_tables(self.alias)
            applied, diverged = read_applied(connection), read_diverged(connection)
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
    def feature_version(self) -> int:
        """The cluster's feature version as of `last_applied`. Thread-safe."""
        return self._applied.feature_version

    @property
    def healthy(self) -> bool:
        return self.problem is None

    @property
    def last_error(self) -> str:
        return str(self.problem or "")

    def waits_for(self) -> Problem | None:
        """Describe the program that blocks this thread's writes, if there is one. Thread-safe."""
        port = getattr(self._database, "transactions", None)  # read once: close() may drop the connection meanwhile
        return port.waits_for() if port is not None else None

    @property
    def release(self) -> str:
        """The database system and its version; "" while the database is not open. Thread-safe."""
        return getattr(self._database, "release", "")

    def position(self) -> tuple[str, int, int]:
        """Return the database's log position as (cluster id, applied index, term)."""
        return self._applied.cluster_id, self._applied.index, self._applied.term

    # Replacing the database (snapshots/make.py)

    def disconnect(self) -> None:
        """Close the connection so that a snapshot can replace the database. Called by the apply thread."""
        if self._database is not None:
            self._database.close()

    def database_replaced(self) -> None:
        """Continue from a snapshot that was just installed. Called by the apply thread."""
        self._start_over()
        database, _ = self._open()
        database.was_changed_elsewhere()  # reset the check, so that it doesn't blame another program for the snapshot

    def outcomes(self, keys: list[bytes]) -> list[Outcome]:
        """Return the outcome of each applied proposal in `keys`, including the ones that arrived in a snapshot."""
        with read_sessions(self._open()[0].connection) as sessions:
            return list(filter(None, map(sessions.outcome_after_snapshot, keys)))

    def stop(self) -> None:
        """Interrupt all waits. apply() then raises ApplyStopped, which a stopping node ignores. Thread-safe."""
        self._stopping.set()
        self.watch.stop()

    def close(self) -> None:
        if self._database is not None:
            if self.watch.diverged and not self._is_divergence_saved:
                self.notice_other_writers()
            self._database.close()
            self._database = None

    def apply(self, batch: EntryBatch) -> list[Outcome]:
        """Apply a batch of committed entries, and return their outcomes (see ports.StateMachine).

        Raises ValueError if `batch` does not start at last_applied + 1.
        """
        if batch.first_index != self.last_applied + 1:
            raise ValueError(
                f"the batch starts at entry {batch.first_index}, but the last applied entry is {self.last_applied}. "
                "This is a bug in raftlog"
            )
        self._stop_if_diverged()
        outcomes: list[Outcome] = []
        mode = self.first_mode()
        delay = FIRST_RETRY
        while self.last_applied < batch.last_index:
            try:
                effects = self._apply_some(batch.slice(self.last_applied + 1, batch.last_index), mode)
                outcomes += effects.outcomes
                if effects.statement_index:
                    self.watch.confirm(effects.statement_index)
                self._stop_if_diverged()
                mode = _next_mode(mode, effects)
                delay = FIRST_RETRY
            except RetryBatch as retry:
                mode = retry.mode
                self._guarded_left = GUARDED_BATCHES
            except Held as held:
                is_replayed = self.watch.is_replayed(held.index)
                why = "while the log is replayed" if is_replayed else "until the other hosts' results are known"
                self._unhealthy(f"entry {held.index}, which is held {why}: {held}")
                self.watch.hold(held)
                self._stop_if_diverged()
                if self._stopping.is_set():
                    raise ApplyStopped(f"stopped while entry {held.index} was held") from held
            except ApplyStopped as stopped:
                self._unhealthy(str(stopped), stopped)
                if isinstance(stopped, UnknownEntry) and self.on_unknown_entry is not None:
                    self.on_unknown_entry(Problem(ProblemCode.UNKNOWN_ENTRY, str(stopped)))
                    self._stopping.wait()
                raise
            except DjangoDatabaseError as error:
                self._wait_for_database(error, f"entries {self.last_applied + 1}-{batch.last_index}", delay)
                delay = min(delay * 2, LAST_RETRY)
        return outcomes

    def first_mode(self) -> Mode:
        """Return the mode in which to start a batch. Failures tend to recur, so a few batches after one are guarded."""
        if not self._guarded_left:
            return Mode.TOGETHER
        self._guarded_left -= 1
        return Mode.GUARDED

    # One database transaction

    def _apply_some(self, batch: EntryBatch, mode: Mode) -> BatchEffects:
        """Apply `batch`, or its first entries, in one transaction.

        Raises RetryBatch, Held, ApplyStopped, database errors.
        """
        database, committed = self._open()
        if committed is not None:
            return committed
        if mode is Mode.SINGLE:
            batch = batch.slice(batch.first_index, batch.first_index)
        try:
            effects = self._transact(database, batch, mode, None)
        except RetryBatch:
            self._committing = None  # PostgreSQL gets the statements of a batch together with the commit
            raise
        except Held:
            self._stop_being_primary(database)
            raise
        except DjangoDatabaseError as error:
            # A deadlock with an application's transaction, which can now continue. The unblocker ends some by a cancel.
            if is_deadlock(error) or is_cancellation(error):
                self._committing = None
                raise RetryBatch(mode) from error
            if not isinstance(error, IntegrityError) and not is_refusal(error):
                raise
            # The database rejected the whole transaction, for example at commit. Find the entry that caused the
            # rejection.
            self._committing = None
            if mode is not Mode.SINGLE:
                raise RetryBatch(Mode.SINGLE) from error
            effects = self._transact_failed(database, batch, error)
        self._finish(effects)
        for statement in database.transactions.take_upkeep():
            self.on_upkeep(statement)
        return effects

    def _transact_failed(self, database: ApplyConnection, batch: EntryBatch, rejection: Exception) -> BatchEffects:
        """Record `rejection` as the result of the one entry in `batch`."""
        try:
            return self._transact(database, batch, Mode.SINGLE, rejection)
        except Held:
            self._stop_being_primary(database)
            raise
        except IntegrityError as error:
            raise ApplyStopped(
                f"raftlog's own tables refused entries from {batch.first_index} on: {error}. {REBUILD_ADVICE}"
            ) from error

    def _transact(
        self, database: ApplyConnection, batch: EntryBatch, mode: Mode, rejection: Exception | None
    ) -> BatchEffects:
        with database.transaction(mode, batch.payloads) as cursor:
            effects = BatchEffects(cursor, self._applied, mode)
            dispatcher = Dispatcher(database, effects, self.watch, rejection)
            dispatcher.run_entries(batch)
            if self._primary_epoch and _has_only_transactions(batch):
                self._extend(database, effects, dispatcher)
            effects.primary_epoch = database.transactions.primary_epoch()
            effects.write(cursor, database.transactions.close_versions(effects.applied.index), self.feed)
            effects.unhashed = database.transactions.take_unhashed()
            self._committing = effects
        return effects

    # On PostgreSQL's primary (rule: primary first)

    def _extend(self, database: ApplyConnection, effects: BatchEffects, dispatcher: Dispatcher) -> None:
        """Answer the transactions that the server has committed, and add later ones until the metadata is due."""
        answered = 0
        while effects.cut is None and database.transactions.may_commit_later():
            self.progress.note_visible(effects.applied.index, effects.outcomes[answered:], self._primary_epoch)
            answered = len(effects.outcomes)
            batch = self.progress.next_entries(effects.applied.index)
            if batch is None or not _has_only_transactions(batch):
                return
            dispatcher.run_entries(batch)

    def _stop_being_primary(self, database: ApplyConnection) -> None:
        """End this host's role as PostgreSQL's primary, if it has that role.

        The other hosts must apply a held entry before this host does, and no transaction may miss what they then show.
        """
        if self._primary_epoch:
            with database.connection.wrap_database_errors:
                database.transactions.close_gate()
            self._note_epoch(0)

    def _note_epoch(self, epoch: int) -> None:
        if epoch or self._primary_epoch:
            self._primary_epoch = epoch
            self.progress.note_visible(self.last_applied, [], epoch)

    # After the commit

    def _finish(self, effects: BatchEffects) -> None:
        """Update the in-memory state after the transaction of `run` has committed."""
        self._committing = None
        self.session_count = effects.session_count or self.session_count
        self._applied = effects.applied
        self.watch.history.extend(effects.links, effects.applied.index)
        self._note_epoch(effects.primary_epoch)
        if effects.unhashed:
            self.watch.note_unhashed(effects.unhashed)
        if not self.healthy:
            logger.warning(
                "resumed applying, up to entry %d (%s)",
                effects.applied.index,
                self.last_error,
                extra=log_fields("apply_resumed", index=effects.applied.index),
            )
            self.problem = None
        if isinstance(effects.cut, ApplyStopped):
            raise effects.cut

    # Checks between batches, and handling of a diverged database (rule: fingerprints)

    def notice_other_writers(self) -> None:
        """Check whether another program has written to this database. Raises DatabaseReplaced, NeedsSnapshot."""
        try:
            database, _ = self._open()
            if self.watch.diverged and not self._is_divergence_saved:
                write_diverged(database.connection, self.watch.diverged)
                self._is_divergence_saved = True
            is_known, self._watched_port = self._watched_port is database.transactions, database.transactions
            if database.was_changed_elsewhere():
                self.watch.changed_elsewhere(self.last_applied, is_certain=is_known)
            database.transactions.release_space()
            while self.chores:
                database.close()
                self.chores.popleft()()
                self._open()[0].was_changed_elsewhere()  # or the chore would count as another program
            if self.last_error == self._check_error:
                self.problem = None
            self.watch.raise_if_snapshot_wanted()
        except DjangoDatabaseError as error:
            if isinstance(error, DatabaseReplaced):
                raise
            text = f"{type(error).__name__}: {error}"
            self._check_error = text if self.last_error in ("", self._check_error) else None
            self._unhealthy(text, error)
            if self._database is not None:
                self._database.close()

    def _stop_if_diverged(self) -> None:
        """Apply nothing more and wait for the node to stop, if the database has diverged.

        Raises NeedsSnapshot, ApplyStopped.
        """
        self.watch.raise_if_snapshot_wanted()
        if self.watch.diverged:
            more = self.last_applied + 1
            self._unhealthy(f"entries from {more} on: nothing more is applied to a database that has diverged")
            self.notice_other_writers()
            self._stopping.wait()
            raise ApplyStopped(self.watch.diverged)

    # Connecting and reconnecting

    def _open(self) -> tuple[ApplyConnection, BatchEffects | None]:
        """Return the apply connection, opening it if necessary.

        The second value is a transaction that turns out to have committed although the reply to its commit was lost.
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
                f"the database is at entry {applied.index} of term {applied.term} (cluster {applied.cluster_id!r}),"
                f" but this node had applied entry {self._applied.index}. {OTHER_APPLIER_ADVICE}"
            )
        return database, None

    def reopen(self) -> None:
        """Continue from the current database after DatabaseReplaced, or create a new one. Raises ApplyStopped."""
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
        """Discard the old database's position and load that of its replacement."""
        self._committing, self._primary_epoch = None, 0
        self._applied, diverged = self._load()
        self._is_divergence_saved = bool(diverged)
        self.watch.start_over(HashHistory(self._applied.index, self._applied.fingerprint), diverged)
        self.problem = None

    def caught_up(self) -> None:
        """Let applications use the database."""
        port_of(connections[self.alias]).end_filling()

    def _wait_for_database(self, error: DjangoDatabaseError, what: str, delay: float) -> None:
        """Log the error, close the connection and wait. Raises ApplyStopped unless the database is unavailable."""
        text = error_without_values(f"{what}: {type(error).__name__}: {error}")
        self._unhealthy(text, error)
        database = self._database
        if database is None or not is_infrastructure(error, database.driver_error):
            raise ApplyStopped(f"{text}. Fix this in this host's database and restart the node") from error
        database.close()
        if self._stopping.wait(delay):
            raise ApplyStopped(f"stopped while the database was unavailable; {text}") from error

    def _unhealthy(self, text: str, error: Exception | None = None) -> None:
        if text != self.last_error:
            logger.error("cannot apply %s", text, extra=log_fields("apply_failed", reason=text))
        self.problem = Problem(_code_of(error) if error else ProblemCode.APPLY_FAILS, text)
