"""The state machine: committed entries become rows of the database, in order, and exactly once.

Many entries share a database transaction, which also moves the applied index. A batch is run in up to three modes:

- *together*, without savepoints;
- *guarded*, after a failure: again from its beginning, with a savepoint for each entry;
- *alone*: one entry whose verdict only a commit can give (foreign_keys.py).

An entry gets the same verdict in all three. So it does not matter that the batches of two nodes differ.

No entry is ever skipped. While the database is unavailable, apply tries again. At an entry that this node cannot apply,
apply stops; all entries before it are applied.

Signals and on_commit hooks fire on every node, after the commit of the batch. Code asks `is_applying()` there.
"""

from __future__ import annotations

import contextlib
import logging
import threading
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec
from django.db import IntegrityError, connections, transaction
from django.db.utils import Error as DjangoDatabaseError

from raftlog.conf import load_settings
from raftlog.consensus.configuration import decode_configuration
from raftlog.consensus.entries import (
    COMMAND,
    CONFIGURATION,
    HEADER_BYTES,
    KEY,
    NO_OP,
    OPEN_SESSION,
    SCHEMA,
    TIME_SET_BACK,
    WRITE_SET_KINDS,
    ClientHeader,
    EntryBatch,
    client_header,
)
from raftlog.exceptions import (
    ApplyStopped,
    DatabaseReplaced,
    InvalidEntry,
    NeedsSnapshot,
    NodeCannotApply,
    NotProposed,
    UnknownEntry,
)
from raftlog.log_fields import log_fields
from raftlog.runtime.ports import APPLIED, FAILED, Outcome
from raftlog.state_machine.batch import Entry, Run, after_commit, entries
from raftlog.state_machine.books import NOT_ALONE, Applied, read_applied
from raftlog.state_machine.call import find_command, judge
from raftlog.state_machine.call import run as run_command
from raftlog.state_machine.certify import VerdictKind, encode_verdict
from raftlog.state_machine.changes import FeedWriter
from raftlog.state_machine.connection import ApplyConnection
from raftlog.state_machine.context import CommandContext, applying, is_applying
from raftlog.state_machine.failures import is_infrastructure
from raftlog.state_machine.held import Held, Watch
from raftlog.state_machine.port import Mode, RunAgain, port_of
from raftlog.state_machine.registry import Registry, registry
from raftlog.state_machine.running_hash import History
from raftlog.state_machine.sessions import Result, read_sessions
from raftlog.state_machine.tables import ensure_tables, read_diverged, write_diverged

__all__ = ["DatabaseStateMachine", "is_applying"]
logger = logging.getLogger("raftlog.apply")

FIRST_RETRY: Final = 0.05  # seconds until an unavailable database is tried again; doubled up to LAST_RETRY
LAST_RETRY: Final = 2.0
GUARDED_BATCHES: Final = 8  # how many batches are guarded from the start after one had a failure
MAKE_ANEW: Final = (
    "Run `manage.py raft repair --database` on this host, and start the node again: it makes a new database"
)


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

    def waits_for(self) -> str:
        """Which program keeps this thread from writing, in words; "" if none does. Thread-safe."""
        database = self._database  # read once: close() may set it to None meanwhile
        return database.transactions.waits_for() if database is not None else ""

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
            except RunAgain as again:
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

        Raises RunAgain, Held, ApplyStopped, database errors.
        """
        database, committed = self._open()
        if committed is not None:
            return committed
        if mode is Mode.ALONE:
            part = part.slice(part.first_index, part.first_index)
        try:
            run = self._transact(database, part, mode, None)
        except IntegrityError as error:
            if self._committing is None and error is not database.failure:
                raise ApplyStopped(
                    f"raftlog's own tables refused entries from {part.first_index} on: {error}. {MAKE_ANEW}"
                ) from error
            # A deferred constraint has refused the commit, or a trigger has rolled the whole transaction back.
            self._committing = None
            if mode is not Mode.ALONE:
                raise RunAgain(Mode.ALONE) from error
            run = self._transact(database, part, mode, error)
        self._finish(run)
        return run

    def _transact(self, database: ApplyConnection, part: EntryBatch, mode: Mode, failed: IntegrityError | None) -> Run:
        with database.transaction(mode, part.payloads) as cursor:
            run = Run(cursor, self._applied, mode, failed)
            self._run_entries(database, part, run)
            database.end(mode)
            run.write(cursor, database.transactions.close_marks(run.applied.index), self.feed)
            run.hooks = database.take_hooks()
            self._committing = run
        return run

    def _run_entries(self, database: ApplyConnection, part: EntryBatch, run: Run) -> None:
        """Run all entries, or those before the first that cannot be part of this transaction."""
        for entry in entries(part):
            try:
                self._run_entry(database, entry, run)
            except (RunAgain, ApplyStopped) as cut:
                is_first = run.applied is run.before
                if is_first or (isinstance(cut, RunAgain) and cut.mode is Mode.GUARDED):
                    raise
                run.cut = cut
                return
            run.passed(entry, keeps_hash=database.port.captures)

    def _run_entry(self, database: ApplyConnection, entry: Entry, run: Run) -> None:
        kind = entry.payload[0]
        if kind == COMMAND or kind in WRITE_SET_KINDS:
            header = client_header(entry.payload)
            first_time = partial(self._run_proposal, database, entry, run, header)
            run.outcomes.append(Outcome(entry.payload[KEY], *run.sessions.once(header, entry.log_time, first_time)))
        elif kind == OPEN_SESSION:
            session_id, program = client_header(entry.payload).session, entry.payload[HEADER_BYTES:]
            result = run.sessions.open(session_id, entry.index, entry.log_time, program)
            run.outcomes.append(Outcome(entry.payload[KEY], *result))
            run.session_count = run.sessions.count()
        elif kind == CONFIGURATION:
            self._adopt_cluster(database, entry, run)
        elif kind == TIME_SET_BACK:
            run.sessions.set_time_back(entry.log_time, run.applied.log_time - entry.log_time)
        elif kind != NO_OP:
            raise UnknownEntry(
                f"entry {entry.index} is of kind {kind}, which this version of raftlog cannot apply. Install the "
                "version that the other hosts have, and start the node again"
            )

    def _run_proposal(self, database: ApplyConnection, entry: Entry, run: Run, header: ClientHeader) -> Result:
        """Run a command or a transaction that is no repeat."""
        result = (self._run_command if header.kind == COMMAND else self._run_transaction)(database, entry, run)
        differences, groups = database.transactions.take_effects()
        run.fold(entry, result, differences)
        if groups or differences:
            run.changed(entry, header, groups)
        return result

    def _adopt_cluster(self, database: ApplyConnection, entry: Entry, run: Run) -> None:
        """The database takes the cluster's id from the first configuration entry, and keeps it.

        Only a cluster that goes on with this one's log changes the id. Then keys that were reserved before are void.
        """
        try:
            configuration = decode_configuration(entry.payload)
        except InvalidEntry as error:
            raise ApplyStopped(f"entry {entry.index}: {error}") from error
        known, new = run.applied.cluster_id, configuration.cluster_id
        if known and new != known:
            if configuration.recovered_from != known:
                raise ApplyStopped(
                    f"entry {entry.index} is of cluster {new}, the database of cluster {known}. {MAKE_ANEW}"
                )
            database.transactions.void_reserved_keys(entry.index)
            run.feed_begins(entry.index)
        run.applied = msgspec.structs.replace(run.applied, cluster_id=new)

    def _run_transaction(self, database: ApplyConnection, entry: Entry, run: Run) -> Result:
        mode, failed = run.mode, run.failed
        if failed is not None:
            raise ApplyStopped(
                f"entry {entry.index}: this database refused the commit of a transaction that was certified: {failed}. "
                f"{MAKE_ANEW}"
            ) from failed
        verdict = database.apply_transaction(entry.index, entry.payload[HEADER_BYTES:], mode)
        status = APPLIED if verdict.kind is VerdictKind.APPLIED else FAILED
        result = Result(status, entry.index, encode_verdict(verdict))
        cause = database.transactions.unexplained()
        if entry.payload[0] == SCHEMA:
            run.schema_index = entry.index
        if cause is not None and status == APPLIED:
            if self.watch.has_peers():
                raise NeedsSnapshot(entry.index, f"entry {entry.index}: {cause.reason}; this node pulls a snapshot")
        elif cause is not None and self.watch.must_hold(entry.index):
            if mode is not Mode.ALONE:
                raise RunAgain(Mode.ALONE)
            run.fold(entry, result, b"")
            raise Held(entry.index, run.running_hash, cause)
        return result

    def _run_command(self, database: ApplyConnection, entry: Entry, run: Run) -> Result:
        mode, failed = run.mode, run.failed
        command, body = find_command(self._commands, entry)
        context = CommandContext(index=entry.index, term=entry.term, log_time=entry.log_time, command=command.name)
        applying.command = context
        try:
            if failed is not None:
                raise failed
            with contextlib.nullcontext() if mode is Mode.TOGETHER else transaction.atomic(using=database.alias):
                result = run_command(database.alias, command, context, body)
                database.check_command(entry.index, mode)
        except BaseException as error:  # noqa: BLE001  (judge() records it, or raises)
            result = judge(database, command, entry, mode, error)
            context.effects.clear()
        finally:
            applying.command = None
        if result.at == entry.index:  # else the command was run before, under the same idempotency key
            run.commands.append((context, command, result.status))
        return result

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
                *(run.applied.index, self.last_error),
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
