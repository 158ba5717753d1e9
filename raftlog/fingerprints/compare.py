"""Does this node's database hold what its log made, and what others have? Two threads of the node (rule: fingerprints).

The *compare* thread asks each peer once a second for its running hash, and compares it with this node's own at the same
index. Where the two differ, the thread counts the values of all voters. The node that lacks the value of the majority
has diverged. The thread also judges entries that apply holds (state_machine/held.py).

The *scan* thread compares tables with their sums: after a start, after a change from elsewhere, and every hour.

A node that has diverged withdraws: it serves no linearizable reads, takes no proposals and does not lead. It finds out
since which entry and in which rows it differs, reports that, and applies nothing more, also after a restart.
"""

from __future__ import annotations

import logging
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import closing, nullcontext, suppress
from functools import partial
from typing import Any, Final

import msgspec
from django.db import connections

from raftlog.exceptions import RaftlogError, SnapshotError
from raftlog.fingerprints.differences import (
    ANSWERS,
    BY_HAND,
    Divergence,
    Namer,
    ScanEnded,
    TableReader,
    differing_tables,
    pausing,
)
from raftlog.fingerprints.lost_writes import RESULTS, SaveLostWrites, answer_results, find_lost_writes
from raftlog.log_fields import log_fields
from raftlog.runtime import clock
from raftlog.runtime.component import Component, Request, request
from raftlog.runtime.server import RaftServer
from raftlog.state_machine.apply import DatabaseStateMachine
from raftlog.state_machine.failures import is_damage
from raftlog.state_machine.held import Held
from raftlog.state_machine.metadata.running_hash import History
from raftlog.state_machine.port import port_of

logger = logging.getLogger("raftlog.divergence")

INTERVAL: Final = 1.0  # seconds between two comparisons
HELD_INTERVAL: Final = 0.05  # the same while an entry waits for the result
SCRUB_INTERVAL: Final = 3600.0  # seconds between two scans without a reason
LONELY_SCAN: Final = 60.0  # seconds until the first scan of a node that has no peers
NAMING_TIME: Final = 3.0  # seconds for finding the rows that differ
# A scan rests so many times as long as it works: after a change from elsewhere, and otherwise.
REST_SUSPICIOUS: Final = 1.0
REST_ROUTINE: Final = 9.0
MAX_REST: Final = 0.5  # seconds

WAY_OUT: Final = (
    "Stop the node, run `manage.py raft repair --database` on its host, and start it again: its database is made anew"
    " from the log"
)

# (peer, name of the request, arguments) -> answer. Raises RaftlogError, OSError.
AskPeer = Callable[[str, str, dict[str, Any]], Any]


class Comparison(Component):
    """The two threads of one node. Other threads read the public fields, without a lock."""

    def __init__(
        self,
        service: RaftServer,
        machine: DatabaseStateMachine,
        ask_peer: AskPeer,
        on_divergence: Callable[[Divergence], None],
        on_death: Callable[[str, BaseException], None],
    ) -> None:
        super().__init__(service.state.raft.node_id, on_death)
        # How this node's database differs. None: nothing was found since the start. Set once, by _declare().
        self.divergence: Divergence | None = None
        # Peers that differ from this node and the majority, each with the reason. Changes: the compare thread.
        self.differing: dict[str, str] = {}
        # Peer -> the last index at which it had the same running hash. Changes: the compare thread.
        self.alike: dict[str, int] = {}
        # Why no majority is known to agree, although nodes differ; "": none differ, or a majority is known.
        self.undecided = ""  # Changes: the compare thread
        # Saves acknowledged writes that the majority has rejected. The node sets it before the threads start.
        self.save_lost_writes: SaveLostWrites = lambda indexes, rows, reason: None
        # (history, index, peer): from that entry on, this database differs from the majority's. Changes: _diverged().
        self._overruled: tuple[History, int, str] | None = None
        self._saved: History | None = None  # of the database whose lost writes are saved. Changes: find_edits()
        # Table -> how an index of it is out of date, as the last routine scan has found. Changes: the scan thread.
        self._stale: dict[str, str] = {}
        self._has_found = False  # whether a scan has found an edit, even if its rows could not be named
        self._failed_index = 0  # the last entry that _note_failure() has reported
        self._service = service
        self._machine = machine
        self._watch = machine.watch
        self._ask_peer = ask_peer
        self._on_divergence = on_divergence
        # Guards `divergence`: only the first finding counts, of the two threads or of a caller of find_edits().
        self._declaring = threading.Lock()
        self.add_thread("compare", self._compare_main)
        self.add_thread("scan", self._scan_main)
        self._watch.has_judge = True
        self._watch.has_peers = lambda: not self._is_alone()
        if self._watch.diverged:  # from before a restart
            service.state.stop_serving(self._watch.diverged)

    def status(self) -> dict[str, Any]:
        """For `raft status`."""
        history = self._watch.history
        index = history.last_index
        warnings = [f"{peer}: {text}" for peer, text in sorted(self.differing.items())]
        if self.undecided:
            warnings.append(self.undecided)
        for table, text in sorted(self._stale.items()):
            warnings.append(
                f"an index of {table} is not what this host computes now ({text}), so queries may miss rows. "
                f"That happens when SQLite or a function changes. {WAY_OUT}"
            )
        problems = []
        if self.divergence is not None and not self._watch.diverged:
            problems.append(f"the database has diverged {self.divergence}")
        return {
            "fingerprint": {
                "index": index,
                "value": (history.value_at(index) or b"").hex(),
                "since": self._machine.fingerprint_since,
                "alike": dict(self.alike),
            },
            "divergence": msgspec.to_builtins(self.divergence) if self.divergence is not None else None,
            "differing_peers": dict(self.differing),
            "warnings": warnings,
            "problems": problems,
        }

    def requests(self) -> dict[str, Request]:
        return super().requests() | {name: partial(self._answer_from_tables, name) for name in ANSWERS}

    @request("fingerprint")
    def _answer(self, arguments: dict[str, Any]) -> dict[str, Any]:
        watch, index = self._watch, arguments["index"]
        held, applied = watch.held, watch.history.last_index
        return {
            "applied": applied,
            "value": watch.history.value_at(applied),
            "since": self._machine.fingerprint_since,
            "at": watch.value_at(index),
            "differences": watch.history.differences_at(index),
            "failed": watch.history.has_failed_at(index) or (held is not None and held.index == index),
            "diverged": watch.diverged,
        }

    @request(RESULTS)
    def _answer_results(self, arguments: dict[str, Any]) -> dict[str, Any]:
        return answer_results(self._watch.history, arguments["index"])

    def _answer_from_tables(self, name: str, arguments: dict[str, Any]) -> Any:
        reader = self.open_reader()
        if reader is None:
            raise RaftlogError(
                f"the ENGINE of {self._node_id} is none of raftlog's, so its rows cannot be compared. "
                "Set an ENGINE of raftlog.backends there"
            )
        with closing(reader):
            return ANSWERS[name](reader, arguments)

    def open_reader(self) -> TableReader | None:
        """None: the database has an ENGINE of Django's own."""
        reader: TableReader | None = port_of(connections[self._machine.alias]).table_reader()
        return reader

    # The compare thread

    def _compare_main(self, set_status: Callable[[str], None]) -> None:
        """Body of the thread."""
        while not self.stopping.is_set():
            set_status("comparing with the peers")
            if not self._watch.diverged:
                self.compare()
            is_awaited = self._watch.held is not None or self._watch.unconfirmed
            set_status("waiting to compare again")
            self._watch.wait(HELD_INTERVAL if is_awaited else INTERVAL)

    def compare(self) -> None:
        """One round: judge the entry that is held or unconfirmed. Without one, look at each peer."""
        history = self._watch.history
        if (held := self._watch.held) is not None:
            (self._judge_held if self._machine.captures else self._judge_without_hashes)(history, held)
            return
        if index := self._watch.unconfirmed:
            self._judge(history, index, self._ask_all(index))
            return
        suspicious: int | None = None
        for peer in self._peers():
            index = history.last_index
            answer = self._ask(peer, index)
            if answer is None or answer["since"] != self._machine.fingerprint_since:
                continue
            mine, theirs = history.value_at(index), answer["at"]
            if theirs is None:
                index, theirs = answer["applied"], answer["value"]
                mine = history.value_at(index)
            if mine is None or theirs is None:
                continue  # one of the two does not remember this index any more
            if mine == theirs:
                self.alike[peer] = index
                self._note(peer, answer["diverged"])
            else:
                suspicious = index if suspicious is None else suspicious
        self.undecided = ""
        if suspicious is not None:
            self._judge(history, suspicious, self._ask_all(suspicious))

    def _judge_held(self, history: History, held: Held) -> None:
        watch, voters = self._watch, self._service.state.raft.configuration.all_voters
        answers = self._ask_all(held.index)
        self._judge(history, held.index, answers, held)
        if not watch.must_hold(held.index):
            self._note_failure(held, sorted(set(self._peers()) - answers.keys()))
            return
        # A host that comes late, after restarts or many entries, finds nobody who remembers the result.
        passed = [
            answer
            for peer, answer in answers.items()
            if peer in voters and answer["applied"] >= held.index and not answer["diverged"]
        ]
        if len(passed) > len(voters) // 2 and any(answer["at"] is None for answer in passed):
            reason = f"entry {held.index} fails here, and the other hosts no longer remember its result"
            watch.want_snapshot(history, held.index, f"{reason}: this host takes a snapshot of a peer")

    def _judge_without_hashes(self, history: History, held: Held) -> None:
        """On Django's own engines nothing would notice a host that applied the entry, so every voter must fail."""
        answers = self._ask_all(held.index)
        others = self._service.state.raft.configuration.all_voters - {self._node_id}
        if missing := sorted(peer for peer in others if not answers.get(peer, {}).get("failed")):
            self.undecided = f"entry {held.index} fails on {self._node_id}, and is not known to fail on {missing}"
        else:
            self._watch.settle(held.index)
            self._note_failure(held, [])

    def _note_failure(self, held: Held, silent: list[str]) -> None:
        """The failure of a held entry stands. A peer that is `silent` may have applied and acknowledged the entry."""
        if self._failed_index == held.index or not held.cause.is_refusal:
            return
        self._failed_index = held.index
        text = f"entry {held.index} has failed on a majority of the hosts: {held.cause.reason}"
        fields = log_fields("entry_failed", node=self._node_id, index=held.index, reason=held.cause.reason)
        logger.warning("%s: %s. Its caller gets this error", self._node_id, text, extra=fields)
        if silent:
            with suppress(OSError):  # save_lost_writes() has logged it, and the entry is still in the log
                self.save_lost_writes([held.index], {}, f"{text}; {', '.join(silent)} may have acknowledged it")

    def _ask_all(self, index: int) -> dict[str, dict[str, Any]]:
        return {peer: answer for peer in self._peers() if (answer := self._ask(peer, index)) is not None}

    def _judge(
        self, history: History, index: int, answers: dict[str, dict[str, Any]], held: Held | None = None
    ) -> None:
        """Find the value of the running hash at `index` that a majority of the voters has, and act on it."""
        watch, voters = self._watch, self._service.state.raft.configuration.all_voters
        mine = held.value if held is not None else history.value_at(index)
        is_all_known = all(answer["at"] is not None or answer["applied"] >= index for answer in answers.values())
        values: dict[str, bytes] = {self._node_id: mine} if mine is not None else {}
        for peer, answer in answers.items():
            if answer["at"] is not None and answer["since"] == self._machine.fingerprint_since:
                values[peer] = answer["at"]
        counted = Counter(value for node, value in values.items() if node in voters)
        best, count = counted.most_common(1)[0] if counted else (b"", 0)
        has_majority = count > len(voters) // 2
        if is_all_known and index == watch.unconfirmed and (mine == best or not has_majority):
            watch.settle(index)  # no majority refuses the entry that this host has applied
        elif mine is None or not has_majority:
            others = sorted(values.keys() - {self._node_id})
            self.undecided = f"running hashes at entry {index} differ between {self._node_id} and {others}, no majority"
        elif mine == best:
            watch.settle(index)
            for peer, value in values.items():
                if value != best:
                    self._note(peer, answers[peer]["diverged"] or f"differs from the majority at entry {index}")
        elif held is not None and held.cause.is_refusal:
            here = f"not on {self._node_id}, which tries again: {held.cause.reason}"
            self.undecided = f"entry {index} is applied on the other hosts, {here}"
        else:
            self._diverged(history, index, next(node for node in sorted(values) if values[node] == best))

    def _note(self, peer: str, text: str) -> None:
        """Note how a peer differs from the majority; "": it does not."""
        if text and peer not in self.differing:
            fields = log_fields("divergence_found", node=self._node_id, peer=peer, reason=text)
            logger.error(
                "%s: the database of %s has diverged: %s. `manage.py raft status` says how to mend it",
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

    def _ask(self, peer: str, index: int) -> dict[str, Any] | None:
        """None: the peer does not answer."""
        try:
            answer: dict[str, Any] = self._ask_peer(peer, "fingerprint", {"index": index})
        except (RaftlogError, OSError):
            return None
        return answer

    # The scan thread

    def _scan_main(self, set_status: Callable[[str], None]) -> None:
        """Body of the thread."""
        # `migrate` and `shell` are the node of a cluster of one for a moment. They do not read every row for it.
        seen, next_scrub = 0, clock.monotonic() + (LONELY_SCAN if self._is_alone() else 0.0)
        while not self.stopping.is_set():
            changes = self._watch.changes
            is_due = changes != seen or clock.monotonic() >= next_scrub
            if is_due and not self._watch.diverged and self._watch.history.last_index:
                set_status("comparing tables with their sums")
                rest = REST_SUSPICIOUS if changes != seen else REST_ROUTINE
                if self.scan(rest):
                    seen, next_scrub = changes, clock.monotonic() + SCRUB_INTERVAL
            set_status("waiting for a reason to compare tables")
            self._watch.wait(INTERVAL)

    def scan(self, rest: float, *, before_snapshot: bool = False) -> bool:
        """Compare every table with its sum. Rest for `rest` times as long as it works. False: it did not finish."""
        changed_at = self._watch.take_changed_at()
        try:
            if (reader := self.open_reader()) is not None:
                with closing(reader):
                    for table, index in differing_tables(reader, pausing(self.stopping, rest, MAX_REST)):
                        self._found(table, changed_at or index)
                    if rest == REST_ROUTINE:
                        with reader.snapshot() as snapshot:
                            self._stale = snapshot.stale_indexes(pausing(self.stopping, rest, MAX_REST))
        except ScanEnded:
            return False
        except self._driver_error as error:
            if before_snapshot and not is_damage(error):
                raise SnapshotError(f"the scan for edits has failed: {error}. If that stays: {WAY_OUT}") from error
            self._log_unreadable("the tables could not be scanned, which is tried again", error)
            return False
        return True

    def find_edits(self) -> str:
        """Scan now, and return the rows that no entry has written; "": none. Any thread. Raises SnapshotError."""
        self._save_overruled_writes()
        self.scan(rest=0.0, before_snapshot=True)
        found = self.divergence
        is_edited = found and (found.cause == BY_HAND or self._has_found)
        return f"rows that no log holds would be lost: {found}" if is_edited else ""

    def _save_overruled_writes(self) -> None:
        """Before a snapshot replaces this database: save what only this host has applied. Raises SnapshotError."""
        if (
            self._overruled is None
            or self._overruled[0] is not self._watch.history
            or self._saved is self._watch.history
        ):
            return
        history, index, peer = self._overruled
        reader = self.open_reader()
        assert reader is not None, "only raftlog's engines have running hashes that can differ"
        try:
            with closing(reader):
                ask = partial(self._ask_peer, peer)
                indexes, rows = find_lost_writes(history, index, reader, ask, self._service.read_entry)
            if indexes:
                self.save_lost_writes(indexes, rows, f"this host applied entry {index}, which the majority rejected")
        except (RaftlogError, OSError, self._driver_error) as error:
            raise SnapshotError(f"the writes that only this host has applied are not saved yet: {error}") from error
        self._saved = history

    def _is_alone(self) -> bool:
        voters: frozenset[str] = self._service.state.raft.configuration.all_voters
        return voters == {self._node_id}

    def _found(self, table: str, index: int) -> None:
        """The rows of a table are not those that the log made. So this node has diverged, whatever others have."""
        self._has_found = True
        self._declare(lambda namer: namer.changed_by_hand(table, index), stop_serving=not self._is_alone())

    # Diverged

    def _diverged(self, history: History, index: int, peer: str) -> None:
        """The majority, `peer` among it, has another running hash at `index`."""
        held = self._watch.held
        if held is not None and held.index == index:
            self._declare(lambda namer: namer.refused(held, peer), stop_serving=True)
        elif overruled := self._namer(None).overruled_entry(index, peer):
            self._overruled = history, overruled, peer
            reason = f"this host did not do what the majority did at entry {overruled}"
            self._watch.want_snapshot(history, overruled, f"{reason}: it takes a snapshot of a peer")
        else:
            self._declare(lambda namer: namer.since(index, peer), stop_serving=True)

    def _declare(self, name: Callable[[Namer], Divergence], *, stop_serving: bool) -> None:
        with self._declaring:
            if self.divergence is not None:
                return
            if stop_serving:
                self._service.stop_serving(
                    "this node's database has diverged from the majority's; what differs is looked for"
                )
            divergence = self._named(name)
            text = f"this node's database has diverged {divergence}"
            if stop_serving:
                text = f"{text}. It serves no linearizable reads and takes no proposals. {WAY_OUT}"
                self._service.state.stop_serving(text)
                self._watch.diverge(text)
            self.divergence = divergence
            fields = log_fields("divergence_found", node=self._node_id, index=divergence.index, reason=text)
            logger.critical("%s: %s", self._node_id, text, extra=fields)
        self._on_divergence(divergence)

    def _namer(self, reader: TableReader | None) -> Namer:
        deadline = clock.monotonic() + NAMING_TIME
        history, read_entry = self._watch.history, self._service.read_entry

        def is_late() -> bool:
            return self.stopping.is_set() or clock.monotonic() > deadline

        return Namer(self._node_id, history, reader, self._ask_peer, self._peers(), read_entry, is_late)

    def _named(self, name: Callable[[Namer], Divergence]) -> Divergence:
        try:
            reader = self.open_reader()
            with closing(reader) if reader is not None else nullcontext():
                return name(self._namer(reader))
        except self._driver_error as error:
            self._log_unreadable("the rows that differ cannot be read", error)
            return Divergence(self._node_id, self._watch.history.last_index, False, "unknown", "", 0, [], [], "")

    def _log_unreadable(self, text: str, error: Exception) -> None:
        fields = log_fields("scan_failed", node=self._node_id, reason=str(error))
        logger.warning(
            "%s: %s: %s. Check the database with `manage.py raft verify --database`",
            self._node_id,
            text,
            error,
            extra=fields,
        )

    @property
    def _driver_error(self) -> type[Exception]:
        error: type[Exception] = connections[self._machine.alias].Database.Error  # type: ignore[attr-defined]
        return error
