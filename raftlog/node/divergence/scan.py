"""The background scan, which compares tables with their checksums (rule: fingerprints).

The scan reads all tables at startup, after an outside change, and every hour. The scan also reads a table soon after an
entry has left that table *unhashed*. The checksum of such a table lacks a constant, the remainder, which is the same on
all hosts with the same rows. A node that finds one remainder on a majority of the voters proposes that remainder, and
that entry completes the checksum everywhere. A host with other rows then differs from its own checksum, as after an
edit.
"""

import logging
from collections import Counter
from collections.abc import Callable, Collection
from contextlib import closing, suppress
from math import inf
from typing import Any, Final

from raftlog.apply.failures import SESSION_EXPIRED, is_damage, is_invalid_text
from raftlog.apply.held import Watch
from raftlog.apply.transactions.fingerprint import Remainder
from raftlog.apply.transactions.write_set import Checksum, checksum_body
from raftlog.client.refusals import refusal_of
from raftlog.client.session import ClientSession
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.storage import SnapshotError
from raftlog.node.divergence.compare import REPAIR_ADVICE, Comparison
from raftlog.operations.divergence.requests import GetRemainders
from raftlog.operations.divergence.result import BY_HAND, LIKELY_CAUSE
from raftlog.operations.divergence.table_sums import ScanEnded, pausing, remainders
from raftlog.raft.consensus.entries import CHECKSUM
from raftlog.raft.server.component import Component
from raftlog.raft.server.node_request import (
    SendToPeer,
)
from raftlog.raft.server.ports import APPLIED, REFUSED
from raftlog.raft.server.problems import Problem, WarningCode
from raftlog.raft.server.server import RaftServer
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.divergence")

INTERVAL: Final = 1.0  # seconds between checks for work
SCRUB_INTERVAL: Final = 3600.0  # seconds between routine scans
FIRST_SCAN_DELAY: Final = 60.0  # seconds until the first routine scan on a node that has no peers
# Seconds until an unhashed table is read, because the next migration may change the table again.
UNHASHED_DELAY: Final = 5.0
DAMAGE_DELAY: Final = 60.0  # seconds until a scan that has met an unreadable row is repeated
PROPOSAL_TIMEOUT: Final = 1.0  # seconds; short, so that the node can stop
# The ratio of a scan's idle time to its working time: after an outside change, and for all other scans.
REST_AFTER_CHANGE: Final = 1.0
REST_ROUTINE: Final = 9.0
MAX_REST: Final = 0.5  # seconds
UNREADABLE: Final = (
    "the tables are not checked for edits, because the database is damaged or has a key that is not UTF-8. "
    "See the event scan_failed in the node's log, and run `manage.py raft check-integrity --database`"
)
INTERRUPTED: Final = (
    "this host crashed during a commit, so its tables are not checked for edits before a snapshot replaces them"
)


class Scanner(Component):
    """Runs the scan thread, which writes the fields. So does find_edits(), with single operations that need no lock."""

    def __init__(
        self,
        service: RaftServer,
        watch: Watch,
        comparison: Comparison,
        send: SendToPeer,
        on_death: Callable[[str, BaseException], None],
    ) -> None:
        super().__init__(service.state.raft.node_id, on_death)
        self._service = service
        self._watch = watch
        self._comparison = comparison
        self._send = send
        self._session = ClientSession(service)
        self._history = watch.history  # stands for the database that the fields below describe
        self._due: dict[str, float] = {}  # table -> when to read it, ahead of the routine scan
        self._found: dict[str, Remainder] = {}  # unhashed table -> its remainder here
        self._proposed: dict[str, Remainder] = {}  # the last remainder of each table that this node got into the log
        self._disputed: list[str] = []  # tables whose remainders differ between voters, without a majority
        self._stale: dict[str, str] = {}  # table -> how one of its indexes is stale, as of the last routine scan
        self._changes_seen = 0  # how many changes by other programs the last whole scan has covered
        self._damaged_at = -inf  # when a scan last met an unreadable row, unless a whole scan has succeeded since
        # Whether a scan has found an edit, even if the edited rows could not be identified.
        self._has_found_edit = False
        self.add_thread("scan", self._main, inf)  # the scan is throttled, and may take hours

    def status(self) -> dict[str, Any]:
        warnings = [
            Problem(
                WarningCode.MAY_DIFFER,
                f"an index of {table} differs from what this host now computes ({text}), so queries may miss rows. "
                f"This can happen when SQLite or a function changes. {REPAIR_ADVICE.format(node_id=self._node_id)}",
            )
            for table, text in sorted(self._stale.items())
        ]
        warnings += [
            Problem(
                WarningCode.DATABASES_DIFFER,
                f"the rows of {table} differ between hosts, and no majority agrees. "
                "Run `manage.py raft check-replicas`",
            )
            for table in self._disputed
        ]
        if self._watch.last_certain_change > self._changes_seen and self._comparison.divergence is None:
            text = f"the database was written to outside the log ({LIKELY_CAUSE}). Its rows are being checked"
            warnings.append(Problem(WarningCode.MAY_DIFFER, text))
        if self._damaged_at > -inf:
            warnings.append(Problem(WarningCode.UNREADABLE_ROWS, UNREADABLE))
        return {"warnings": warnings}

    @GetRemainders.handler
    def _remainders(self, request: GetRemainders) -> dict[str, Remainder]:
        return dict(self._found)

    def _main(self, set_status: Callable[[str], None]) -> None:
        """Run the thread's main loop."""
        # `migrate` and `shell` briefly act as the node of a single-node cluster, and should not check every index.
        next_scrub = clock.monotonic() + (FIRST_SCAN_DELAY if self._comparison.is_alone() else 0.0)
        is_replaced = False
        while not self.stopping.is_set():
            if self._history is not self._watch.history:  # a snapshot may have brought unhashed tables
                self._history, self._found, next_scrub = self._watch.history, {}, 0.0
                is_replaced, self._damaged_at = True, -inf
            changes, seen = self._watch.changes, self._changes_seen
            # Apply's first check reports a change, unless a snapshot came first. An earlier scan would be repeated.
            if (changes or is_replaced) and not self._watch.diverged and self._watch.history.last_index:
                set_status("comparing tables with their sums")
                is_routine = clock.monotonic() >= next_scrub
                rest = REST_AFTER_CHANGE if changes != seen else REST_ROUTINE
                is_due = (is_routine or changes != seen) and clock.monotonic() >= self._damaged_at + DAMAGE_DELAY
                if is_due and self.scan(rest, with_indexes=is_routine):
                    self._changes_seen, next_scrub = changes, clock.monotonic() + SCRUB_INTERVAL
                self.scan_unhashed()
                self.propose_remainders()
            set_status("waiting for a reason to compare tables")
            self._watch.wait(INTERVAL)

    def scan(
        self, rest: float, tables: Collection[str] = (), *, before_snapshot: bool = False, with_indexes: bool = False
    ) -> bool:
        """Compare `tables`, or all tables, with their checksums, and return whether the scan was completed.

        The scan sleeps `rest` times as long as it works.
        """
        changed_at = 0 if tables else self._watch.take_changed_at()
        pause, history = pausing(self.stopping, rest, MAX_REST), self._watch.history
        try:
            with closing(self._comparison.open_reader()) as reader:
                # The node can no longer apply that entry, so only the snapshot ends this state.
                if before_snapshot and reader.has_interrupted_commit():
                    fields = log_fields("scan_failed", node=self._node_id, reason=INTERRUPTED)
                    logger.warning("%s: %s", self._node_id, INTERRUPTED, extra=fields)
                    return False
                # Another program's table is reported with the definitions. That table's rows matter once they would be
                # lost.
                for table, index, found in remainders(reader, pause, tables, with_unreplicated=before_snapshot):
                    if history is not self._watch.history and not before_snapshot:
                        return False  # the database was replaced
                    self._judge(table, changed_at or index, found)
                if with_indexes:
                    with reader.snapshot() as snapshot:
                        self._stale = snapshot.stale_indexes(pause)
        except ScanEnded:
            return False
        except self._comparison.driver_error as error:
            if is_damage(error) or is_invalid_text(error):
                self._damaged_at = clock.monotonic()
            if before_snapshot and not is_damage(error):
                advice = REPAIR_ADVICE.format(node_id=self._node_id)
                raise SnapshotError(f"the scan for edits failed: {error}. If this persists: {advice}") from error
            self._comparison.log_unreadable("the tables could not be scanned; the node will retry", error)
            return False
        if not tables:
            self._damaged_at = -inf
        return True

    def _judge(self, table: str, index: int, found: Remainder) -> None:
        """Report a table that was edited outside raftlog, or else remember its remainder if the table is unhashed.

        Only an edit can have changed a remainder that was found before.
        """
        before = self._found.get(table, found)
        if found.is_edit or (found.since == before.since and found != before):
            self._has_found_edit = True
            self._comparison.handle_edit(table, index)
        elif found.since:
            self._found[table] = found
        else:
            self._found.pop(table, None)

    def find_edits(self) -> str:
        """Scan now and describe any rows that no entry wrote, or return "". Thread-safe. Raises SnapshotError."""
        self._comparison.save_overruled_writes()
        self.scan(rest=0.0, before_snapshot=True)
        found = self._comparison.divergence
        is_edited = found and (found.cause == BY_HAND or self._has_found_edit)
        return f"rows that are not in any log would be lost: {found}" if is_edited else ""

    # Unhashed tables

    def scan_unhashed(self) -> None:
        """Read the tables that entries have left unhashed, or given a remainder that this node has not found."""
        now = clock.monotonic()
        for table, (since, established) in self._watch.take_unhashed().items():
            found = self._found.get(table)
            if established is not None and found == (since, established):
                self._found.pop(table, None)
                self._due.pop(table, None)
            elif established is not None or found is None or found.since != since:
                self._due[table] = now + (UNHASHED_DELAY if established is None else 0.0)
        for table in [table for table, moment in self._due.items() if moment <= now]:
            if self.scan(REST_ROUTINE, [table]):
                del self._due[table]

    def propose_remainders(self) -> None:
        """Propose each remainder that a majority of the voters has found."""
        waiting = {table: found for table, found in dict(self._found).items() if self._proposed.get(table) != found}
        voters, disputed = self._service.state.raft.configuration.all_voters, []
        answers = [waiting] if self._node_id in voters else []
        for peer in sorted(voters - {self._node_id}) if waiting else ():
            with suppress(RaftlogError, OSError):
                answers.append(self._send(peer, GetRemainders()))
        for table, mine in waiting.items():
            theirs = (answer[table] for answer in answers if table in answer)
            votes = Counter(found for found in theirs if found.since == mine.since)
            if votes[mine] > len(voters) // 2:
                self._propose(table, mine)
            elif len(votes) > 1 and max(votes.values()) <= len(voters) // 2:
                disputed.append(table)
        self._disputed = disputed

    def _propose(self, table: str, found: Remainder) -> None:
        """Propose a checksum entry with the remainder that was found for the table.

        A failed proposal is repeated in the next round. Only the first entry for a remainder has an effect.
        """
        session = self._session
        with suppress(RaftlogError):
            session.open(PROPOSAL_TIMEOUT)
            pending = session.submit(checksum_body(Checksum(table, *found)), PROPOSAL_TIMEOUT, CHECKSUM)
            outcome = pending.wait(PROPOSAL_TIMEOUT) or session.give_up(pending)
            if outcome.status == APPLIED:
                self._proposed[table] = found
            elif outcome.status == REFUSED and refusal_of(outcome)[0] == SESSION_EXPIRED:
                self._session = ClientSession(self._service)
