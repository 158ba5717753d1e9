"""Runs the entries of one apply transaction according to their kind, in the apply thread.

Rules: always a result, malformed entries.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple, Protocol

import msgspec

from raftlog.apply import features
from raftlog.apply.applying import CommandCall
from raftlog.apply.batch import BatchEffects, Entry, entries
from raftlog.apply.connection import ApplyConnection
from raftlog.apply.failures import describe_failure, describe_refusal
from raftlog.apply.held import Held, Watch
from raftlog.apply.metadata.sessions import Result
from raftlog.apply.modes import Mode, RetryBatch
from raftlog.apply.transactions.results import ApplyResult, ApplyStatus, Unexplained, encode_apply_result
from raftlog.apply.transactions.write_set import CommandResult
from raftlog.exceptions import ApplyStopped, InvalidEntry, NeedsSnapshot, UnknownEntry
from raftlog.raft.consensus.configuration import decode_configuration
from raftlog.raft.consensus.entries import (
    CLIENT_KINDS,
    COMMAND,
    CONFIGURATION,
    FEATURE_VERSION,
    FILE,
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
from raftlog.raft.server.ports import APPLIED, FAILED, Outcome

REBUILD_ADVICE: Final = (
    "Run `manage.py raft repair --database` on this host and restart the node, which then rebuilds the database"
)


class _Queued(Exception):
    """Keeps a session from recording a result for a command that has not run yet."""


class CommandRun(NamedTuple):
    """What running a command's entry has led to."""

    result: Result
    # Set if the command has failed in a way that may be specific to this host, so that a majority has to confirm it.
    cause: Unexplained | None
    call: CommandCall | None  # None if the entry is malformed


class CommandRunner(Protocol):
    """Runs the entries of commands, in the apply thread. commands.runner.Runner implements it."""

    def run(self, database: ApplyConnection, entry: Entry, mode: Mode, rejected_with: Exception | None) -> CommandRun:
        """Run a command in the open transaction or, if that was `rejected_with` an error before, record the error.

        Raises RetryBatch, ApplyStopped, database errors.
        """

    def failure_if_malformed(self, entry: Entry) -> Result | None:
        """Return the result of an entry that no release can run, or None."""


class Rejection(NamedTuple):
    """The error that rolled back a transaction with a single entry, and so becomes the result of that entry."""

    error: Exception
    # True if a constraint rejected a command's changes, which happens on every host.
    is_certain: bool

    @property
    def cause(self) -> Unexplained:
        return Unexplained("", None, describe_refusal(self.error), is_refusal=True)


@dataclass(slots=True)
class Dispatcher:
    """Fills in a BatchEffects, inside the open transaction of the apply connection."""

    _database: ApplyConnection
    _effects: BatchEffects
    _commands: CommandRunner
    _watch: Watch
    _rejection: Rejection | None

    def run_entries(self, batch: EntryBatch) -> None:
        """Run all entries, or those before the first that cannot be part of this transaction.

        Raises RetryBatch, Held, NeedsSnapshot, ApplyStopped, database errors.
        """
        effects = self._effects
        for entry in entries(batch):
            try:
                self._run_entry(entry)
            except (RetryBatch, ApplyStopped) as cut:
                is_first = effects.applied is effects.before
                if is_first or (isinstance(cut, RetryBatch) and cut.mode is Mode.GUARDED):
                    raise
                effects.cut = cut
                return
            effects.advance(entry)

    def _run_entry(self, entry: Entry) -> None:
        kind, effects = entry.payload[0], self._effects
        if kind in CLIENT_KINDS and len(entry.payload) < HEADER_BYTES:
            return  # it has no session that could store a result
        if kind == COMMAND and self._database.transactions.queues_commands:
            self._queue_command(entry)
        elif kind == COMMAND or kind in WRITE_SET_KINDS:
            header = client_header(entry.payload)
            first_time = partial(self._run_proposal, entry, header)
            effects.outcomes.append(
                Outcome(entry.payload[KEY], *effects.sessions.once(header, entry.log_time, first_time))
            )
            if (ended := self._database.transactions.take_command_result()) is not None:
                self._end_command(entry, ended)
        elif kind == OPEN_SESSION:
            effects.outcomes.append(Outcome(entry.payload[KEY], *self._open_session(entry)))
        elif kind == CONFIGURATION:
            self._adopt_cluster(entry)
        elif kind == TIME_SET_BACK:
            effects.sessions.set_time_back(entry.log_time, effects.applied.log_time - entry.log_time)
        elif kind == FEATURE_VERSION:
            self._raise_feature_version(entry)
        elif kind not in (NO_OP, FILE):
            raise UnknownEntry(
                f"entry {entry.index} is of kind {kind}, which this version of raftlog cannot apply. Install the "
                "version that the other hosts run and restart the node"
            )

    def _queue_command(self, entry: Entry) -> None:
        """The caller gets an outcome now only if the command has ended already, or its session refuses it."""
        effects = self._effects

        def queue() -> Result:
            if (failure := self._commands.failure_if_malformed(entry)) is not None:
                return failure
            self._database.transactions.queue_command(
                effects.cursor, entry.index, entry.term, entry.log_time, entry.payload
            )
            effects.has_queued = True
            raise _Queued

        with contextlib.suppress(_Queued):
            result = effects.sessions.once(client_header(entry.payload), entry.log_time, queue)
            effects.outcomes.append(Outcome(entry.payload[KEY], *result))

    def _end_command(self, entry: Entry, ended: CommandResult) -> None:
        """The command has taken effect, so its caller gets the result even if the session no longer stores it."""
        effects, result = self._effects, Result(ended.status, ended.at, ended.result)
        effects.sessions.once(client_header(ended.header), entry.log_time, lambda: result)
        effects.outcomes.append(Outcome(ended.header[KEY], *result))
        if effects.changes and effects.changes[-1].index == entry.index:
            effects.changes[-1].command = ended.name

    def _open_session(self, entry: Entry) -> Result:
        effects = self._effects
        if self._rejection is not None:
            result = Result(FAILED, entry.index, msgspec.msgpack.encode(describe_failure(self._rejection.error)))
            self._hold_until_confirmed(entry, result, self._rejection.cause)
            effects.extend_hash(entry, result, b"")
            return result
        session_id, program = client_header(entry.payload).session, entry.payload[HEADER_BYTES:]
        result = effects.sessions.open(session_id, entry.index, entry.log_time, program)
        effects.session_count = effects.sessions.count()
        return result

    def _run_proposal(self, entry: Entry, header: ClientHeader) -> Result:
        """Run a command or a transaction that is not a duplicate."""
        result = self._run_command(entry) if header.kind == COMMAND else self._run_transaction(entry)
        differences, groups = self._database.transactions.take_effects()
        if result.status != APPLIED:  # a rejected transaction may have left the effects of its rolled-back attempt
            differences, groups = b"", []
        self._effects.extend_hash(entry, result, differences)
        if groups or differences:
            self._effects.changed(entry, header, groups)
        return result

    def _adopt_cluster(self, entry: Entry) -> None:
        """Store the cluster id from the first configuration entry in the database.

        The id changes only when a new cluster continues this one's log.
        """
        effects = self._effects
        try:
            configuration = decode_configuration(entry.payload)
        except InvalidEntry as error:
            raise ApplyStopped(f"entry {entry.index}: {error}") from error
        known, new = effects.applied.cluster_id, configuration.cluster_id
        if known and new != known:
            if configuration.recovered_from != known:
                raise ApplyStopped(
                    f"entry {entry.index} belongs to cluster {new}, but the database to {known}. {REBUILD_ADVICE}"
                )
            effects.feed_begins(entry.index)
        effects.applied = msgspec.structs.replace(effects.applied, cluster_id=new)

    def _raise_feature_version(self, entry: Entry) -> None:
        """Commit the entry on its own, so that all later ones find the version in the database, in any batch."""
        effects, version = self._effects, features.decode(entry.payload)
        if effects.mode is not Mode.SINGLE:
            raise RetryBatch(Mode.SINGLE)
        if text := features.refusal(f"entry {entry.index}", version):
            raise UnknownEntry(text)
        effects.applied = msgspec.structs.replace(
            effects.applied, feature_version=max(version, effects.applied.feature_version)
        )

    def _run_transaction(self, entry: Entry) -> Result:
        cause: Unexplained | None
        if self._rejection is not None:
            cause = self._rejection.cause
            apply_result = ApplyResult(ApplyStatus.REFUSED, cause.reason)
        else:
            apply_result = self._database.apply_transaction(entry, self._effects.mode)
            cause = self._database.transactions.applier.unexplained
        status = APPLIED if apply_result.kind is ApplyStatus.APPLIED else FAILED
        result = Result(status, entry.index, encode_apply_result(apply_result))
        if entry.payload[0] == SCHEMA or self._database.transactions.applier.has_replayed:
            self._effects.statement_index = entry.index
        # The primary has committed such rows, and may have acknowledged them, so not even a majority may reject them.
        is_final = self._database.transactions.applier.has_origin and self._effects.statement_index != entry.index
        if cause is not None and status == FAILED and not (is_final and cause.is_refusal and self._watch.has_peers()):
            self._hold_until_confirmed(entry, result, cause)
        elif cause is not None and self._watch.has_peers():
            raise NeedsSnapshot(entry.index, f"entry {entry.index}: {cause.summary}; this node pulls a snapshot")
        return result

    def _run_command(self, entry: Entry) -> Result:
        rejection = self._rejection
        result, cause, call = self._commands.run(
            self._database, entry, self._effects.mode, rejection and rejection.error
        )
        if call is None:
            return result
        if rejection is not None and not rejection.is_certain:
            cause = rejection.cause
        if cause is not None:
            self._hold_until_confirmed(entry, result, cause)
        if result.at == entry.index:  # otherwise the command already ran under the same idempotency key
            self._effects.commands.append(call)
        return result

    def _hold_until_confirmed(self, entry: Entry, failure: Result, cause: Unexplained) -> None:
        """Return only if `failure` may be recorded. Until the other hosts have confirmed it, raise Held."""
        if not self._watch.must_hold(entry.index):
            return
        if self._effects.mode is not Mode.SINGLE:
            raise RetryBatch(Mode.SINGLE)
        self._effects.extend_hash(entry, failure, b"")
        raise Held(entry.index, self._effects.running_hash, cause)
