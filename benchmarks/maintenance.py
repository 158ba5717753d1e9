"""Check that raftlog's own work on a large database causes no election and fails no write, with the default timeouts.

An application writes twice a second while two voters are added, a temporary learner starts and a backup is made.
Another learner must then join while the leadership keeps being transferred, without fetching a second snapshot. The
exit code is 1 if a step fails. All hosts share one disk, on which the run needs eight times the database's size.

PostgreSQL has no temporary learners. It must run on this machine, where PGHOST and PGUSER say.
"""

import math
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from benchmarks.adopted import Site
from benchmarks.large.remote import Client
from benchmarks.nodes import is_ready
from benchmarks.output import describe_machine, parser_for, print_table, tell
from raftlog.operations.status.requests import GetStatus
from raftlog.testing.processes import NodeProcess

ROWS_PER_MEGABYTE: Final = 4_500
TIMEOUT: Final = 900.0  # seconds for a step
POLL_INTERVAL: Final = 0.5  # seconds
COLUMNS: Final = ("Seconds", "Transfers", "Other elections", "Longest write, s", "Failed writes")


class Maintenance:
    """Runs the steps, and collects a row of the table for each."""

    def __init__(self, site: Site, writer: Client) -> None:
        self._site = site
        self._cluster = site.cluster
        self._writer = writer
        self._transfers = 0  # during the current step
        self.rows: list[list[str]] = []
        self.failures: list[str] = []

    def run(self, transfer_interval: float) -> None:
        with self._step("Add two voters"):
            self._site.add_hosts()
        if self._site.engine == "sqlite3":
            with self._step("Start a temporary learner"):
                self._join("first")
        with self._step("Back up"):
            self._leader().manage("raft", "backup", str(self._cluster.directory / "backup"), timeout=TIMEOUT)
        if self._site.engine == "sqlite3":
            with self._step("Start a learner during transfers"):
                self._join("second", transfer_interval)

    @contextmanager
    def _step(self, title: str) -> Iterator[None]:
        tell(title)
        self._transfers = 0
        first_term = self._term()
        self._writer.call("begin_writing")
        began = time.monotonic()
        yield
        seconds = time.monotonic() - began
        writes = self._writer.call("end_writing")
        elections = self._term() - first_term - self._transfers
        errors = [error for _, error in writes if error]
        longest = max((took for took, _ in writes), default=0.0)
        failed = f"{len(errors)} of {len(writes)}"
        self.rows.append([title, f"{seconds:.0f}", str(self._transfers), str(elections), f"{longest:.1f}", failed])
        tell(", ".join(f"{column}: {cell}" for column, cell in zip(COLUMNS, self.rows[-1][1:], strict=True)))
        if elections:
            self.failures.append(f"{title}: {elections} elections")
        if errors:
            self.failures.append(f"{title}: {failed} writes failed, the first with {errors[0]}")

    def _leader(self) -> NodeProcess:
        return self._cluster[self._cluster.wait_for_leader(TIMEOUT)]

    def _term(self) -> int:
        return self._leader().client().send(GetStatus(), TIMEOUT).current_term

    def _join(self, name: str, transfer_interval: float = math.inf) -> None:
        learner = self._cluster.new_temporary_learner(name)
        learner.start()
        began = time.monotonic()
        while not is_ready(learner):
            self._cluster.refuse_dead()
            waited = time.monotonic() - began
            if waited > TIMEOUT:
                raise TimeoutError(f"the learner is not ready after {TIMEOUT:g} s:\n{learner.output()}")
            if waited >= (self._transfers + 1) * transfer_interval:
                self._leader().manage("raft", "transfer")
                self._transfers += 1
            time.sleep(POLL_INTERVAL)
        learner.stop()
        if discarded := learner.log_file.read_text().count("discarding the pulled snapshot"):
            self.failures.append(f"The {name} learner discarded {discarded} snapshots")


def main(arguments: list[str] | None = None) -> int:
    parser = parser_for(__doc__)
    add = parser.add_argument
    add("--megabytes", type=int, default=1000, help="of the database (default: %(default)s)")
    add("--engine", choices=("sqlite3", "postgresql"), default="sqlite3", help="default: %(default)s")
    add("--transfer-interval", type=float, default=10, help="in seconds (default: %(default)s)")
    options = parser.parse_args(arguments)
    tell(describe_machine())
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftlog-maintenance-")))
        site = Site(stack, directory, options.engine, options.megabytes * ROWS_PER_MEGABYTE)
        tell("Adopt the database")
        site.adopt()
        maintenance = Maintenance(site, stack.enter_context(site.client("a")))
        maintenance.run(options.transfer_interval)
        print_table([f"{options.engine}, {site.size() / 1e6:.0f} MB", *COLUMNS], maintenance.rows)
        if not maintenance.failures:
            return 0
        for node in site.cluster:
            tell(f"The output of {node.node_id} ends with:\n{node.output(100)}")
        print("\n".join(maintenance.failures))
        return 1


if __name__ == "__main__":
    sys.exit(main())
