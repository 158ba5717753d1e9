"""A thread that checks this node's database against its own log and against its peers (rule: fingerprints).

Once a second, the *compare* thread asks each peer for the peer's running hash and compares that hash with the local one
at the same index. If they differ, the thread collects the hashes of all voters, and a node that disagrees with the
majority has diverged. This thread also decides the outcome of entries that the apply thread is holding (apply/held.py).

A diverged node stops serving: it refuses linearizable reads and proposals, and does not lead. The node reports the
first entry and the rows that differ, and applies no further entries, even after a restart.
"""

import logging
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import Any, Final, NamedTuple

from django.db import connections

from raftlog.apply.held import EntryPrimary, Held
from raftlog.apply.metadata.running_hash import HashHistory
from raftlog.apply.port import port_of
from raftlog.apply.state_machine import DatabaseStateMachine
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.storage import SnapshotError
from raftlog.operations.divergence.definitions import Definitions
from raftlog.operations.divergence.diagnosis import Diagnoser
from raftlog.operations.divergence.lost_writes import SaveLostWrites, answer_results, find_lost_writes
from raftlog.operations.divergence.requests import (
    AcceptEntry,
    EntryResults,
    GetEntryResults,
    GetRunningHashes,
    RunningHashes,
)
from raftlog.operations.divergence.result import CONSEQUENCE, DIVERGED, Divergence
from raftlog.operations.divergence.table_reader import TableReader
from raftlog.operations.status.report import HeldEntry
from raftlog.operations.status.sections import FingerprintStatus
from raftlog.raft.server.component import Component
from raftlog.raft.server.node_request import (
    SendToPeer,
)
from raftlog.raft.server.problems import Problem, ProblemCode, WarningCode
from raftlog.raft.server.server import RaftServer
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.divergence")

INTERVAL: Final = 1.0  # seconds between comparisons
QUIET_INTERVAL: Final = 10.0  # the same, while nothing is applied and all peers are in sync
HELD_INTERVAL: Final = 0.05  # the same, while an entry is waiting for the result
DIAGNOSIS_TIME: Final = 3.0  # seconds allowed for finding the rows that differ

REPAIR_ADVICE: Final = (
    "Stop the node, run `manage.py raft repair --database` on {node_id}, and start it again to rebuild its database"
    " from the log"
)
REPLACED_AFTER_DIVERGENCE: Final = (
    "this node stopped serving because its database had diverged, and that database has since been replaced."
    " Restart the node"
)


class OverruledEntry(NamedTuple):
    """The first entry whose result on this host differs from the majority's."""

    history: HashHistory  # identifies the database that applied the entry
    entry_index: int
    peer: str  # a member of that majority


def _has_succeeded_before(held: Held) -> bool:
    """Return whether the held entry is known to have had another result on the host where it originated.

    That is so, for example, if PostgreSQL's primary has already run it.
    """
    return not held.has_failed or held.is_repetition or (held.primary is not None and held.cause.is_refusal)


def _describe_replayed(held: Held) -> str:
    what = "fails" if held.has_failed else "has another result"
    return f"entry {held.index} {what} while the log is replayed: {held.cause.summary}"


class Comparison(Component):
    """The node component that runs the compare thread. Other threads read the public fields without a lock."""

    def __init__(
        self,
        service: RaftServer,
        machine: DatabaseStateMachine,
        send: SendToPeer,
        on_divergence: Callable[[Divergence], None],
        on_death: Callable[[str, BaseException], None],
        save_lost_writes: SaveLostWrites = lambda indexes, reason: None,
    ) -> None:
        super().__init__(service.state.raft.node_id, on_death)
        # How this node's database differs, if a divergence has been found since startup. Set once, by _declare().
        self.divergence: Divergence | None = None
        # Peers that differ from this node and the majority, each with the reason. Written by the compare thread.
        self.differing: dict[str, str] = {}
        # Peer -> the last index at which that peer had the same running hash. Written by the compare thread.
        self.in_sync: dict[str, int] = {}
        # If nodes differ and no majority is known to agree, a description of the difference and its topic. Written by
        # the compare thread.
        self.undecided: Problem | None = None
        self.save_lost_writes = save_lost_writes  # saves acknowledged writes that the majority has rejected
        self._overruled: OverruledEntry | None = None  # set by _diverged()
        self._saved: HashHistory | None = None  # of the database whose lost writes have been saved
        self._failed_index = 0  # the last entry that _note_failure() has reported
        # The entries up to this one were in the log when the node started, so their callers have gone.
        self._replayed_index: int = service.state.raft.log.last_index
        self._service = service
        self._machine = machine
        self._watch = machine.watch
        self._send = send
        self._on_divergence = on_divergence
        # Guards `divergence`. Only the first finding counts, whether from this thread or from a scan.
        self._declaring = threading.Lock()
        self.add_thread("compare", self._compare_main)
        self._watch.is_compared = True
        self._watch.has_peers = lambda: not self.is_alone()
        self._watch.is_replayed = self._is_replayed
        if self._watch.diverged:  # from before a restart
            service.state.stop_serving(Problem(ProblemCode.DIVERGED, self._watch.diverged))

    def status(self) -> dict[str, Any]:
        """Return this component's items for `raft status`."""
        history = self._watch.history
        index = history.last_index
        differing = sorted(self.differing.items())
        warnings = [Problem(WarningCode.MAY_DIFFER, f"{peer}: {text}", {"peer": peer}) for peer, text in differing]
        if undecided := self.undecided:
            warnings.append(undecided)
        problems = []
        if self.divergence is not None and not self._watch.diverged:
            problems.append(Problem(ProblemCode.DIVERGED, f"the database has diverged {self.divergence}"))
        return {
            "fingerprint": FingerprintStatus(
                index=index,
                value=(history.value_at(index) or b"").hex(),
                in_sync=dict(self.in_sync),
            ),
            "divergence": self.divergence,
            "differing_peers": dict(self.differing),
            "held_entry": self._held_entry(),
            "warnings": warnings,
            "problems": problems,
        }

    def _held_entry(self) -> HeldEntry | None:
        if (held := self._awaiting_operator()) is None:
            return None
        return HeldEntry(held.index, _describe_replayed(held), cluster_id=self._machine.position()[0])

    @AcceptEntry.handler
    def _accept_entry(self, request: AcceptEntry) -> None:
        held = self._awaiting_operator()
        if held is None or held.index != request.index:
            raise RaftlogError(f"the node is not waiting at entry {request.index}. See `manage.py raft status`")
        self._accept_replayed(held)

    @GetRunningHashes.handler
    def _running_hashes(self, request: GetRunningHashes) -> RunningHashes:
        watch, index = self._watch, request.index
        if request.is_awaited and watch.history.last_index < index:
            self._catch_up_to(index)
        held, applied = watch.held, watch.history.last_index
        return RunningHashes(
            cluster_id=self._service.state.raft.configuration.cluster_id,
            applied=applied,
            value=watch.history.value_at(applied),
            at=watch.value_at(index),
            differences=watch.history.differences_at(index),
            failed=watch.history.has_failed_at(index) or (held is not None and held.index == index),
            diverged=watch.diverged,
        )

    def _catch_up_to(self, index: int) -> None:
        """Wait briefly for the result of an entry, because the asking node applies nothing until it has the answer."""
        with suppress(RaftlogError):  # this node is stopping, but what it knows still counts
            # For a read, the leader sends its commit index at once, and this node applies the entries at once.
            self._service.read(INTERVAL, lambda index, reason: None)
            self._watch.wait_for_result(index, HELD_INTERVAL)

    @GetEntryResults.handler
    def _entry_results(self, request: GetEntryResults) -> EntryResults:
        return answer_results(self._watch.history, request.index)

    def open_reader(self) -> TableReader:
        """Open a table reader, which has its own connection."""
        reader: TableReader = port_of(connections[self._machine.alias]).table_reader()
        return reader

    def read_definitions(self) -> Definitions:
        """Return the definitions of the objects in this host's PostgreSQL database. Raises RaftlogError."""
        try:
            with closing(port_of(connections[self._machine.alias]).table_reader()) as reader:
                definitions: Definitions = reader.definitions()
        except self.driver_error as error:
            raise RaftlogError(f"its definitions cannot be read now: {str(error).strip()}") from error
        return definitions

    # The compare thread

    def _compare_main(self, set_status: Callable[[str], None]) -> None:
        """Run the thread's main loop."""
        quiet_until = 0.0
        while not self.stopping.is_set():
            set_status("comparing with the peers")
            if not self._watch.diverged and not (self._is_quiet() and clock.monotonic() < quiet_until):
                self.compare()
                quiet_until = clock.monotonic() + QUIET_INTERVAL
            is_awaited = self._watch.held is not None or self._watch.unconfirmed
            set_status("waiting to compare again")
            self._watch.wait(HELD_INTERVAL if is_awaited else INTERVAL)

    def _is_quiet(self) -> bool:
        """Return whether all peers are in sync. Another round could then only find an edit or a replaced database."""
        watch = self._watch
        is_open = watch.held is not None or watch.unconfirmed or self.differing or self.undecided
        return not is_open and all(self.in_sync.get(peer) == watch.history.last_index for peer in self._peers())

    def compare(self) -> None:
        """Run one round: decide the held or unconfirmed entry if there is one, and otherwise check each peer."""
        history = self._watch.history
        if (held := self._watch.held) is not None:
            self._decide_held(history, held)
            return
        if index := self._watch.unconfirmed:
            self._judge(history, index, self._ask_all(index))
            return
        suspicious: int | None = None
        for peer in self._peers():
            index = history.last_index
            answer = self._ask(peer, index)
            if answer is None:
                continue
            mine, theirs = history.value_at(index), answer.at
            if theirs is None:
                index, theirs = answer.applied, answer.value
                mine = history.value_at(index)
            if mine is None or theirs is None:
                continue  # one of the two no longer has the hash at this index
            if mine == theirs:
                self.in_sync[peer] = index
                self._note(peer, answer.diverged)
            else:
                suspicious = index if suspicious is None else suspicious
        self.undecided = None
        if suspicious is not None:
            self._judge(history, suspicious, self._ask_all(suspicious))

    def _decide_held(self, history: HashHistory, held: Held) -> None:
        if self._is_replayed(held.index):
            self._judge_replayed(held)
        elif held.primary is None or self.is_alone():
            self._judge_held(history, held)
        else:
            self._follow_primary(history, held, held.primary)

    def _judge_replayed(self, held: Held) -> None:
        """Decide a held entry that a single voter may have acknowledged with another database (rule: replayed entries).

        An entry that may have failed the first time too is skipped and saved. The operator decides about any other.
        """
        if not _has_succeeded_before(held) and self._watch.must_hold(held.index):
            self._accept_replayed(held)

    def _accept_replayed(self, held: Held) -> None:
        self._watch.accept(held.index)
        with suppress(OSError):  # save_lost_writes() has logged the error, and the entry is still in the log
            self.save_lost_writes([held.index], _describe_replayed(held))

    def _awaiting_operator(self) -> Held | None:
        held = self._watch.held
        if held is None or not (self._is_replayed(held.index) and self._watch.must_hold(held.index)):
            return None
        return held if _has_succeeded_before(held) else None

    def _is_replayed(self, index: int) -> bool:
        return self.is_alone() and index <= self._replayed_index

    def _judge_held(self, history: HashHistory, held: Held) -> None:
        watch, voters = self._watch, self._service.state.raft.configuration.all_voters
        answers = self._ask_all(held.index)
        self._judge(history, held.index, answers, held)
        if not watch.must_hold(held.index):
            self._note_failure(held, sorted(set(self._peers()) - answers.keys()))
            return
        # A host that arrives late, after restarts or many more entries, finds no peer that remembers the result.
        passed = [
            answer
            for peer, answer in answers.items()
            if peer in voters and answer.applied >= held.index and not answer.diverged
        ]
        if len(passed) > len(voters) // 2 and any(answer.at is None for answer in passed):
            reason = f"entry {held.index} fails here, and the other hosts no longer remember its result"
            watch.want_snapshot(history, held.index, f"{reason}: this host will fetch a snapshot from a peer")

    def _follow_primary(self, history: HashHistory, held: Held, primary: EntryPrimary) -> None:
        """Decide a held entry that PostgreSQL's primary may have committed (rule: the primary's result is final)."""
        index, configuration = held.index, self._service.state.raft.configuration
        answers = {peer: answer for peer, answer in self._ask_all(index).items() if not answer.diverged}
        has_failed = {peer: answer.failed for peer, answer in answers.items() if answer.applied >= index}
        if sources := [peer for peer in has_failed if not has_failed[peer]]:
            reason = f"entry {index}: {held.cause.summary}. {sources[0]} has applied it, so this node pulls a snapshot"
            self._watch.want_snapshot(history, index, reason)
            return

        # No host has the transaction if the primary's server has lost the transaction, or if that member has been
        # removed.
        is_lost = primary.node_id == self._node_id and not primary.has_committed_here
        may_decide = is_lost or primary.node_id not in configuration.servers
        failing = {self._node_id, *(peer for peer, answer in answers.items() if answer.failed)}
        is_majority = len(failing & configuration.all_voters) > len(configuration.all_voters) // 2
        if has_failed or (may_decide and is_majority):
            self._watch.accept(index)
            self._note_failure(held, [] if primary.node_id in configuration.servers else [primary.node_id])
        elif primary.node_id != self._node_id:
            text = (
                f"entry {index} fails here, and waits for {primary.node_id}, which may have committed it as the "
                f"primary. Only if that host will never return, run `manage.py raft remove {primary.node_id}`"
            )
            self.undecided = Problem(WarningCode.FAILED_ENTRY, text)

    def _note_failure(self, held: Held, silent: list[str]) -> None:
        """Log that an entry has failed on a majority of the hosts, so that its failure is final.

        If some peers are `silent`, also record the entry as a lost write, because they may have acknowledged it.
        """
        if self._failed_index == held.index or not held.cause.is_refusal:
            return
        self._failed_index = held.index
        text = f"entry {held.index} has failed on a majority of the hosts: {held.cause.summary}"
        fields = log_fields("entry_failed", node=self._node_id, index=held.index, reason=held.cause.summary)
        logger.warning("%s: %s. Its caller gets this error", self._node_id, text, extra=fields)
        if silent:
            with suppress(OSError):  # save_lost_writes() has logged the error, and the entry is still in the log
                self.save_lost_writes([held.index], f"{text}; {', '.join(silent)} may have acknowledged it")

    def _ask_all(self, index: int) -> dict[str, RunningHashes]:
        return {peer: answer for peer in self._peers() if (answer := self._ask(peer, index)) is not None}

    def _judge(
        self, history: HashHistory, index: int, answers: dict[str, RunningHashes], held: Held | None = None
    ) -> None:
        """Find the value of the running hash at `index` that a majority of the voters has, and act on that value."""
        watch, voters = self._watch, self._service.state.raft.configuration.all_voters
        mine = held.value if held is not None else history.value_at(index)
        is_all_known = all(answer.at is not None or answer.applied >= index for answer in answers.values())
        values: dict[str, bytes] = {self._node_id: mine} if mine is not None else {}
        for peer, answer in answers.items():
            if answer.at is not None:
                values[peer] = answer.at
        counted = Counter(value for node, value in values.items() if node in voters)
        best, count = counted.most_common(1)[0] if counted else (b"", 0)
        has_majority = count > len(voters) // 2
        if is_all_known and index == watch.unconfirmed and (mine == best or not has_majority):
            watch.accept(index)  # no majority has rejected the entry that this host applied
        elif mine is None or not has_majority:
            others = sorted(values.keys() - {self._node_id})
            text = f"running hashes at entry {index} differ between {self._node_id} and {others}, no majority"
            self.undecided = Problem(WarningCode.MAY_DIFFER, text)
        elif mine == best:
            watch.accept(index)
            for peer, value in values.items():
                if value != best:
                    self._note(peer, answers[peer].diverged or f"differs from the majority at entry {index}")
        elif held is not None and held.cause.is_refusal:
            here = f"but not on {self._node_id}, which is retrying: {held.cause.summary}"
            self.undecided = Problem(WarningCode.FAILED_ENTRY, f"entry {index} is applied on the other hosts, {here}")
        else:
            self._diverged(history, index, next(node for node in sorted(values) if values[node] == best))

    def _note(self, peer: str, text: str) -> None:
        """Record how a peer differs from the majority. An empty `text` means no difference."""
        if text and peer not in self.differing:
            fields = log_fields("divergence_found", node=self._node_id, peer=peer, reason=text)
            logger.error(
                "%s: the database of %s has diverged: %s. Run `manage.py raft status` to see how to repair it",
                self._node_id,
                peer,
                text,
                extra=fields,
            )
        if text:
            self.differing[peer] = text
        else:
            self.differing.pop(peer, None)

    def _peers(self) -> list[str]:
        return sorted(self._service.state.raft.configuration.servers.keys() - {self._node_id})

    def _ask(self, peer: str, index: int) -> RunningHashes | None:
        """Return the peer's fingerprint at `index`, or None if the peer does not respond.

        After a restore, a node of another cluster may respond at the peer's address. Its answer does not count.
        """
        try:
            answer = self._send(peer, GetRunningHashes(index, is_awaited=index == self._watch.unconfirmed))
        except RaftlogError, OSError:
            return None
        return answer if answer.cluster_id == self._service.state.raft.configuration.cluster_id else None

    # For the scan (scan.py)

    def save_overruled_writes(self) -> None:
        """Save the writes that only this host applied, before a snapshot replaces them. Raises SnapshotError."""
        if (
            self._overruled is None
            or self._overruled.history is not self._watch.history
            or self._saved is self._watch.history
        ):
            return
        history, index, peer = self._overruled
        try:
            if indexes := find_lost_writes(history, index, partial(self._send, peer)):
                self.save_lost_writes(indexes, f"this host applied entry {index}, which the majority rejected")
        except (RaftlogError, OSError, self.driver_error) as error:
            raise SnapshotError(f"the writes that only this host has applied are not saved yet: {error}") from error
        self._saved = history

    def is_alone(self) -> bool:
        voters: frozenset[str] = self._service.state.raft.configuration.all_voters
        return voters == {self._node_id}

    def handle_edit(self, table: str, index: int) -> None:
        """Handle a table that differs from what the log produced. This node has diverged, whatever its peers hold."""
        self._declare(
            self._watch.history,
            lambda diagnoser: diagnoser.changed_by_hand(table, index),
            stop_serving=not self.is_alone(),
        )

    # After a divergence

    def _diverged(self, history: HashHistory, index: int, peer: str) -> None:
        """Handle a divergence from the majority, which includes `peer` and has another running hash at `index`.

        The node fetches a snapshot if that may repair the difference, and otherwise stops serving.
        """
        held = self._watch.held
        if held is not None and held.index == index:
            self._declare(history, lambda diagnoser: diagnoser.refused(held, peer), stop_serving=True)
        elif overruled := self._overruled_entry(history, index, peer):
            self._overruled = OverruledEntry(history, overruled, peer)
            reason = f"this host's result for entry {overruled} differs from the majority's"
            self._watch.want_snapshot(history, overruled, f"{reason}: it will fetch a snapshot from a peer")
        else:
            self._declare(history, lambda diagnoser: diagnoser.since(index, peer), stop_serving=True)

    def _overruled_entry(self, history: HashHistory, index: int, peer: str) -> int:
        """Return the first entry that differs from `peer`'s if a snapshot may repair the difference, or else 0."""
        # Rounds continue while the snapshot is pulled. A second search would find nothing if the peer had restarted
        # meanwhile, and the node would then stop serving although its repair is under way.
        if self._overruled is not None and self._overruled.history is history:
            return self._overruled.entry_index
        return self._diagnoser(None).overruled_entry(index, peer)

    def _declare(self, history: HashHistory, name: Callable[[Diagnoser], Divergence], *, stop_serving: bool) -> None:
        """Report that the database with this `history` has diverged, unless that database has been replaced."""
        with self._declaring:
            if self.divergence is not None or history is not self._watch.history:
                return
            if stop_serving:
                text = f"{DIVERGED} from the majority's; searching for the differences"
                self._service.stop_serving(Problem(ProblemCode.DIVERGED, text))
            divergence = self._diagnose(name)
            text = f"{DIVERGED} {divergence}"
            if stop_serving:
                advice = REPAIR_ADVICE.format(node_id=self._node_id)
                text = f"{text}. {CONSEQUENCE}. {advice}"
                if not self._watch.diverge(history, text):
                    self._ask_for_restart()
                    return
                self._service.state.stop_serving(Problem(ProblemCode.DIVERGED, text))
            self.divergence = divergence
            fields = log_fields("divergence_found", node=self._node_id, index=divergence.index, reason=text)
            logger.critical("%s: %s", self._node_id, text, extra=fields)
        self._on_divergence(divergence)

    def _ask_for_restart(self) -> None:
        """Stop serving, and tell the operator to restart the node because its diverged database has been replaced.

        The new database needs no repair, but a node that has stopped serving resumes only when it is restarted.
        """
        self._service.state.stop_serving(Problem(ProblemCode.OTHER, REPLACED_AFTER_DIVERGENCE))
        fields = log_fields("divergence_found", node=self._node_id, reason=REPLACED_AFTER_DIVERGENCE)
        logger.critical("%s: %s", self._node_id, REPLACED_AFTER_DIVERGENCE, extra=fields)

    def _diagnoser(self, reader: TableReader | None) -> Diagnoser:
        deadline = clock.monotonic() + DIAGNOSIS_TIME
        history, read_entry = self._watch.history, self._service.read_entry

        def is_late() -> bool:
            return self.stopping.is_set() or clock.monotonic() > deadline

        return Diagnoser(self._node_id, history, reader, self._send, self._peers(), read_entry, is_late)

    def _diagnose(self, name: Callable[[Diagnoser], Divergence]) -> Divergence:
        try:
            with closing(self.open_reader()) as reader:
                return name(self._diagnoser(reader))
        except self.driver_error as error:
            self.log_unreadable("the rows that differ cannot be read", error)
            return Divergence(self._node_id, self._watch.history.last_index, False, "unknown", [], [], "")

    def log_unreadable(self, text: str, error: Exception) -> None:
        fields = log_fields("scan_failed", node=self._node_id, reason=str(error))
        logger.warning(
            "%s: %s: %s. Check the database with `manage.py raft check-integrity --database`",
            self._node_id,
            text,
            error,
            extra=fields,
        )

    @property
    def driver_error(self) -> type[Exception]:
        error: type[Exception] = connections[self._machine.alias].Database.Error  # type: ignore[attr-defined]
        return error
