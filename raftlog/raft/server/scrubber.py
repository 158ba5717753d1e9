"""The scrubber, which periodically reads the whole data directory at a limited rate and verifies every checksum.

This lets the node find damage before needing the entries. The scrubber reads up to the last synced entry, without the
monitor.
"""

from collections.abc import Callable
from typing import Any, Final

from raftlog.raft.log.storage import Storage
from raftlog.raft.log.verify import Finding, check_directory, still_found, total_bytes
from raftlog.raft.server.component import Component
from raftlog.raft.server.scrub_status import ScrubPass, ScrubStatus
from raftlog.utils import clock
from raftlog.utils.rate_limit import RateLimit

SCRUB_BYTES_PER_SECOND: Final = 512 << 10
FIRST_DELAY: Final = 60.0  # seconds before the first pass, because the disk is busy at startup
PASS_INTERVAL: Final = 3600.0  # minimum seconds between the starts of two passes
RECHECK_DELAYS: Final = (0.2, 1.0)  # seconds before rereading a small file that may have been read during a write
MIN_WAIT: Final = 0.02  # seconds. Shorter waits are combined


class Scrubber(Component):
    """Scrubs one directory in its own thread, and calls `on_finding` once for each finding."""

    def __init__(
        self,
        storage: Storage,
        node_id: str,
        bytes_per_second: int,
        on_finding: Callable[[Finding], None],
        on_death: Callable[[str, BaseException], None],
    ) -> None:
        super().__init__(node_id, on_death)
        # Findings of this pass and the last one. The tuple is replaced, not changed, so any thread may read the tuple.
        self.findings: tuple[Finding, ...] = ()
        self.passes = 0  # since the start. Only the scrubber's thread changes any field
        self._storage = storage
        self._rate = bytes_per_second
        self._on_finding = on_finding
        self._read_bytes = self._total_bytes = 0  # of the present pass, or between passes of the last one
        # The end time and results of the last complete pass, or None before the first.
        self._last_pass: ScrubPass | None = None
        self.add_thread("scrub", self._main)

    def status(self) -> dict[str, Any]:
        scrub = ScrubStatus(
            bytes_per_second=self._rate,
            read_bytes=self._read_bytes,
            total_bytes=self._total_bytes,
            passes=self.passes,
            last_pass=self._last_pass,
            findings=[str(finding) for finding in self.findings],
        )
        return {"scrub": scrub}

    def _main(self, set_status: Callable[[str], None]) -> None:
        set_status("waiting for its first pass")
        delay = FIRST_DELAY
        while not self.stopping.wait(delay):
            began_at = clock.monotonic()
            if not self._pass(set_status):
                return
            seconds = clock.monotonic() - began_at
            self.passes += 1
            self._last_pass = ScrubPass(
                ended_at=clock.wall_seconds(),
                seconds=round(seconds, 3),
                read_bytes=self._read_bytes,
                findings=len(self.findings),
            )
            set_status("waiting for its next pass")
            delay = max(0.0, PASS_INTERVAL - seconds)

    def _pass(self, set_status: Callable[[str], None]) -> bool:
        """Read and verify everything once. Return False if the scrubber was asked to stop."""
        filesystem, directory, end = self._storage.filesystem, self._storage.directory, self._storage.log.durable_end
        self._read_bytes, self._total_bytes = 0, total_bytes(filesystem, directory, end)
        found: list[Finding] = []
        limit = RateLimit(self._rate, clock.monotonic())
        for seen in check_directory(filesystem, directory, end):
            if not isinstance(seen, Finding):
                self._read_bytes += seen.size
                set_status(f"reading {seen.path}")
                if (delay := limit.delay(seen.size, clock.monotonic())) >= MIN_WAIT and self.stopping.wait(delay):
                    return False
            elif self._is_real(seen):
                found.append(seen)
                self._report(seen)
        self.findings = tuple(found)
        return not self.stopping.is_set()

    def _is_real(self, finding: Finding) -> bool:
        storage = self._storage
        for wait in RECHECK_DELAYS if finding.is_in_use else ():
            self.stopping.wait(wait)
            if not still_found(storage.filesystem, storage.directory, [finding], storage.log.durable_end):
                return False
        return True

    def _report(self, finding: Finding) -> None:
        if finding not in self.findings:
            self.findings = (*self.findings, finding)
            self._on_finding(finding)
