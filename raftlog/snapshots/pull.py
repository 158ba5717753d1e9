"""The thread that pulls a snapshot from a peer when this node needs one.

Raft wants a snapshot when the leader offers one, or when the database is older than the log. Then the thread works
outside of the monitor:

1. It asks a peer for a snapshot, first the one that Raft names, and reads it in chunks, at a limited rate.
2. It verifies and syncs the file. It reads the tables again, since somebody may have edited them meanwhile.
3. It lets the log go on after the snapshot (runtime/snapshots.py). That is durable before the next step.
4. It has the state-machine thread install the snapshot.
5. It removes the file.

Received bytes survive lost connections and restarts. If a peer does not answer, the thread asks the next one. If that
peer has another snapshot, the file is begun anew. After a crash the thread continues with the file that is there.

Errors of a pull name no remedy, because the puller tries again by itself.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from raftlog.consensus.log_base import SnapshotWanted, Transfer
from raftlog.exceptions import NodeUnavailable, SnapshotError, TransportError
from raftlog.log_fields import log_fields
from raftlog.runtime import snapshots
from raftlog.runtime.consensus_state import ConsensusState
from raftlog.snapshots.file import SnapshotHeader
from raftlog.snapshots.heal import Healing
from raftlog.snapshots.incoming import About, Incoming, RateLimit
from raftlog.snapshots.tally import DONE, FAILED, GIVEN_UP, Tally
from raftlog.transport.client_messages import RequestFailed

logger = logging.getLogger("raftlog.snapshots")

LOOK: Final = 0.2  # seconds between two checks whether a snapshot is wanted, or has been made
PAUSE: Final = 1.0  # seconds after all peers were asked in vain
REPORT: Final = 0.25  # seconds between two reports to the leader
TIMEOUT: Final = 10.0  # seconds for an answer
ATTEMPTS: Final = 3  # of a request to one peer, before another is asked


# cluster.ask.Connections.ask(): (peer, name, arguments, timeout) -> answer.
Ask = Callable[[str, str, dict[str, Any], float], Any]


class _Stopping(Exception):
    """The node stops."""


class _Overtaken(Exception):
    """The snapshot is not needed any more, or is too old by now."""


class Puller:
    """Pulls the snapshots of one node. main() is the body of its thread. Any thread may call the other methods."""

    def __init__(
        self, state: ConsensusState, healing: Healing, ask: Ask, directory: Path, bytes_per_second: float, tally: Tally
    ) -> None:
        self._state = state
        self._healing = healing
        self._ask = ask
        self._incoming = Incoming(directory)
        self._bytes_per_second = bytes_per_second
        self._node_id = state.raft.node_id
        self._tally = tally
        self._stopping = threading.Event()
        # Only main()'s thread changes the fields below. Other threads read them for status, without a lock.
        self._step = ""  # the step under way. "": there is none, and the other fields are left from the last pull
        self._source = ""  # the peer that was asked last
        self._speed = 0.0  # bytes a second since the peer was asked
        self._transfer = Transfer()  # how far the step is
        self._reported_at = float("-inf")  # when `_transfer` was last reported to the leader
        self._problem = ""  # why the last attempt failed; "": data has arrived since

    def stop(self) -> None:
        self._stopping.set()

    def status(self) -> dict[str, Any] | None:
        """None: no snapshot is wanted."""
        if not self._step:
            return None
        index, received, total = self._transfer
        return {
            "step": self._step,
            "from": self._source,
            "index": index,
            "bytes": received,
            "total": total,
            "percent": round(100 * received / total, 1) if total else 0.0,
            "bytes_per_second": round(self._speed),
            "problem": self._problem,
        }

    def words(self) -> str:
        """The step under way, for `raft status`; "": none."""
        if not self._step:
            return ""
        index, received, total = self._transfer
        percent = f"{100 * received / total:.0f} % of {total / 1e6:.1f} MB, " if total else ""
        problem = f" ({self._problem})" if self._problem else ""
        rate = f"{self._speed / 1e6:.1f} MB/s"
        return f"{self._step} {self._source}, at entry {index}: {percent}{rate}{problem}"

    def main(self, set_status: Callable[[str], None]) -> None:
        """Monitor: takes it."""
        self._set_status = set_status  # used by this thread alone
        self._incoming.load()
        with suppress(_Stopping):
            self._finish_earlier()
            while not self._stopping.is_set():
                self._step = ""
                wanted = snapshots.wanted(self._state)
                if wanted is None:
                    set_status("waiting until a snapshot is needed")
                    self._stopping.wait(LOOK)
                    continue
                try:
                    self._pull(wanted)
                except _Overtaken as overtaken:
                    self._drop(overtaken)
                    self._pause(LOOK)
                except (SnapshotError, OSError) as error:
                    self._has_failed(str(error))

    def _set_step(self, step: str) -> None:
        self._step = step
        self._set_status(f"{step} {self._source}".strip())

    def _has_failed(self, problem: str) -> None:
        if problem != self._problem:
            fields = log_fields("snapshot_failed", node=self._node_id, reason=problem)
            logger.warning(
                "%s: no snapshot yet: %s. The node tries again; if this stays, see the logs of its peers",
                self._node_id,
                problem,
                extra=fields,
            )
        self._problem = problem
        self._pause(PAUSE)

    def _pause(self, seconds: float) -> None:
        if self._stopping.wait(seconds):
            raise _Stopping

    def _finish_earlier(self) -> None:
        """Install a snapshot that was whole before a restart. Remove it if it does not help any more."""
        try:
            if (header := self._incoming.whole()) is not None:
                self._check_wanted(header.index)
                self._install(header)
        except (SnapshotError, _Overtaken, OSError) as error:
            self._drop(error)

    def _drop(self, reason: Exception) -> None:
        fields = log_fields("snapshot_useless", node=self._node_id, reason=str(reason))
        level = logging.INFO if isinstance(reason, _Overtaken) else logging.WARNING
        logger.log(level, "%s: the snapshot that was pulled is of no use: %s", self._node_id, reason, extra=fields)
        self._incoming.drop()

    def _refuse_edits(self, *, anew: bool = False) -> None:
        if edits := self._healing.edits(anew=anew):
            raise SnapshotError(edits)
        self._pause(0)  # a node that stops breaks the scan off

    # One snapshot

    def _pull(self, wanted: SnapshotWanted) -> None:
        """Raises SnapshotError, OSError, _Overtaken: no peer gave one, or the rows here must not be replaced."""
        self._set_step("reading the tables before they are replaced by a snapshot")
        self._refuse_edits()
        problems = []
        for peer in self._sources(wanted):
            self._source = peer
            try:
                about, header = self._fetch(peer, wanted)
            except (RequestFailed, SnapshotError, TransportError) as error:  # the peer's file may be damaged
                problems.append(f"{peer}: {error}")
                fields = log_fields("snapshot_failed", node=self._node_id, peer=peer, reason=str(error))
                logger.info("%s: no snapshot from %s: %s", self._node_id, peer, error, extra=fields)
                continue
            self._install(header)
            self._tell_done(peer, about)
            return
        raise SnapshotError("; ".join(problems) or "no peer is known")

    def _fetch(self, peer: str, wanted: SnapshotWanted) -> tuple[About, SnapshotHeader]:
        """Pull one snapshot of one peer, and make it durable. Counts how that ended."""
        began, outcome = self._state.monitor.monotonic(), FAILED
        try:
            about = self._open(peer, wanted)
            began = self._state.monitor.monotonic()  # without the time in which the peer made it
            self._receive(peer, about)
            self._set_step("verifying the snapshot of")
            header = self._incoming.complete()
            outcome = DONE
        except (_Overtaken, _Stopping):
            outcome = GIVEN_UP
            raise
        finally:
            self._tally.ended("pull", outcome, self._state.monitor.monotonic() - began)
        return about, header

    def _sources(self, wanted: SnapshotWanted) -> list[str]:
        with self._state.monitor:
            others = sorted(self._state.raft.configuration.servers.keys() - {self._node_id, wanted.peer})
        return [wanted.peer, *others] if wanted.peer else others

    def _request(self, peer: str, name: str, **arguments: Any) -> Any:
        """Ask a peer, a few times if need be. Raises RequestFailed, TransportError."""
        attempt = 1
        while True:
            try:
                return self._ask(peer, name, {**arguments, "by": self._node_id}, TIMEOUT)
            except (NodeUnavailable, TransportError, OSError) as error:
                if attempt == ATTEMPTS:
                    raise TransportError(str(error)) from error
            self._pause(LOOK * attempt)
            attempt += 1

    def _open(self, peer: str, wanted: SnapshotWanted) -> About:
        self._set_step("waiting for a snapshot of")
        while True:
            answer = self._request(
                peer, "snapshot_open", minimum_index=wanted.minimum_index, snapshot=self._incoming.about.snapshot
            )
            if answer["snapshot"]:
                about = About(answer["snapshot"], answer["index"], answer["bytes"])
                self._incoming.begin(about)
                return about
            self._report(Transfer(wanted.minimum_index, answer["done"], 0), is_due=True)
            self._check_wanted(wanted.minimum_index)
            self._pause(LOOK)

    def _check_wanted(self, index: int) -> None:
        """Raises _Overtaken where a snapshot at `index` is not wanted any more."""
        wanted = snapshots.wanted(self._state)
        if wanted is None:
            raise _Overtaken("the log has come without it")
        if index < wanted.minimum_index:
            raise _Overtaken(f"entry {wanted.minimum_index} is needed by now, and it ends at {index}")

    def _receive(self, peer: str, about: About) -> None:
        monotonic, incoming = self._state.monitor.monotonic, self._incoming
        received = incoming.received
        logger.info(
            "%s: pulling a snapshot at entry %d from %s: %d bytes, %d are here",
            self._node_id,
            about.index,
            peer,
            about.bytes,
            received,
            extra=log_fields("snapshot_pulling", node=self._node_id, index=about.index, peer=peer, bytes=about.bytes),
        )
        self._set_step("pulling a snapshot from")
        before, began = received, monotonic()
        limit = RateLimit(self._bytes_per_second, began)
        while received < about.bytes:
            data = self._request(peer, "snapshot_read", snapshot=about.snapshot, offset=received)
            if not data:
                raise TransportError(f"the snapshot of {peer} ends after {received} of {about.bytes} bytes")
            incoming.append(data)
            received += len(data)
            self._tally.moved("pull", len(data))
            self._problem = ""
            self._speed = (received - before) / max(monotonic() - began, 0.001)
            if self._report(Transfer(about.index, received, about.bytes)):
                self._check_wanted(about.index)
            self._pause(limit.delay(len(data), monotonic()))
        self._report(Transfer(about.index, received, about.bytes), is_due=True)

    def _report(self, transfer: Transfer, *, is_due: bool = False) -> bool:
        """Tell the leader how far the transfer is, if that is due. Returns whether it was."""
        self._transfer = transfer
        now = self._state.monitor.monotonic()
        if not is_due and now - self._reported_at < REPORT:
            return False
        self._reported_at = now
        snapshots.report(self._state, transfer)
        return True

    def _install(self, header: SnapshotHeader) -> None:
        """Raises _Overtaken, SnapshotError."""
        self._set_step("installing the snapshot of")
        self._refuse_edits(anew=True)
        try:
            self._go_on_after(header)
        except _Overtaken:
            self._tally.ended("install", GIVEN_UP, 0.0)
            raise
        snapshot = self._healing.offer(self._incoming.snapshot)
        with self._state.monitor:
            self._state.apply_work.notify()
        while not snapshot.is_over.wait(LOOK):
            done, total = snapshot.progress
            self._report(Transfer(header.index, done, total), is_due=True)
            self._pause(0)
        if snapshot.failure:
            raise SnapshotError(snapshot.failure)
        self._incoming.drop()

    def _go_on_after(self, header: SnapshotHeader) -> None:
        """Let the log begin after the snapshot, durably. Raises _Overtaken."""
        with self._state.monitor:
            cluster_id = self._state.raft.configuration.cluster_id
        if cluster_id and header.cluster_id and cluster_id != header.cluster_id:
            raise _Overtaken(f"it is of cluster {header.cluster_id}, this node of {cluster_id}")
        try:
            if not snapshots.restore(self._state, header.base):
                raise _Stopping
        except ValueError as error:
            raise _Overtaken(str(error)) from error

    def _tell_done(self, peer: str, about: About) -> None:
        try:
            self._ask(peer, "snapshot_close", {"snapshot": about.snapshot, "by": self._node_id}, TIMEOUT)
        except (NodeUnavailable, RequestFailed, TransportError, OSError) as error:
            logger.info("%s: %s does not know that its snapshot has arrived: %s", self._node_id, peer, error)
