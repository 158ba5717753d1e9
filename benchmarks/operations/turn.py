"""One turn, in a process that imports the measured build. Prints a line of JSON for each result."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

from benchmarks.adopted import SERVER, TIMEOUT
from benchmarks.large.remote import Client
from benchmarks.nodes import is_ready
from benchmarks.operations.meter import Meter
from benchmarks.operations.original import APPLICATION, SETTINGS, Original, server_database
from raftlog.testing.processes import NodeProcess, ProcessCluster

POLL_INTERVAL: Final = 0.2  # seconds
QUIET_TIME: Final = 1.5  # seconds without a scan, after which no other is about to begin
SCAN: Final = "from raftlog.operations.recovery.elsewhere import changed_by_others; changed_by_others('default', [])"


class Turn:
    """One run of the operations on three hosts, with a public method for each step.

    Host a begins with the original's data.
    """

    def __init__(self, stack: ExitStack, original: Original, options: dict[str, Any]) -> None:
        self._original = original
        self._directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftlog-operations-")))
        self._backup = str(self._directory / "backup")
        self._cluster = ProcessCluster(3, self._directory, settings_module=SETTINGS, options=options)
        self._first = self._cluster["a"]
        shutil.copytree(original.directory, self._first.directory)
        for node in self._cluster if original.database else ():
            template = original.database if node is self._first else "template0"
            name = stack.enter_context(server_database(node.node_id, template))
            database = {"ENGINE": "raftlog.backends.postgresql", "NAME": name, **SERVER}
            node.environment["RAFTLOG_BENCH_DATABASE"] = json.dumps(database)
        stack.enter_context(self._cluster)
        os.sync()
        self._meter = Meter()

    def copy(self) -> None:
        """Measure a plain copy of the same data without raftlog, for comparison."""
        target = self._directory / "copy"
        title, command = "`cp` and `sync`", ["cp", "-r", "--reflink=never", self._original.directory, target]
        if self._original.database:
            server = ["--host", SERVER["HOST"], "--username", SERVER["USER"]]
            title, command = "`pg_dump`", ["pg_dump", *server, "--file", target, self._original.database]
        with self._measured(title):
            subprocess.run(command, check=True)
            os.sync()

    def adopt(self) -> None:
        with self._measured("`raft init --adopt`"):
            self._raft("init", "--adopt", "--noinput")

    def start(self) -> None:
        """Start host a's node, and report the figures until it is ready, including those of the previous step."""
        self._start(self._first)
        self._report(f"{self._title}, until ready", self._meter.read())

    def settle(self) -> None:
        """Wait until the node has compared its tables with their checksums, and report the figures as start() does."""
        self._report(f"{self._title}, until the scan has ended", self._wait_for_scans())

    def scan(self) -> None:
        with self._measured("One scan, in a new process"):
            self._first.manage("shell", "-c", SCAN, timeout=TIMEOUT)

    def add(self) -> None:
        others = [self._cluster["b"], self._cluster["c"]]
        for node in others:
            node.start()
        self._wait_until(lambda: all(node.status() for node in others))
        with self._measured("Add two voters"):
            self._raft("add")
            self._wait_until(lambda: all(map(is_ready, others)))
        self._wait_for_scans()

    def learner(self) -> None:
        node = self._cluster.new_temporary_learner("learner")
        with self._measured("A temporary learner, until ready"):
            self._start(node)
        self._check(node)
        node.stop()
        shutil.rmtree(node.directory)

    def backup(self) -> None:
        with self._measured("`raft backup`"):
            self._raft("backup", self._backup)

    def restore(self) -> None:
        """Restore on host b, which must not have been added. Later steps use that host."""
        self._first.stop()
        self._first = self._cluster["b"]
        self._first.directory.mkdir()
        with self._measured("`raft restore`"):
            self._raft("restore", self._backup, "--noinput")

    def replace(self) -> None:
        for node in self._cluster:
            node.stop()
        with self._measured("`raft restore --replace`"):
            self._raft("restore", self._backup, "--replace", "--noinput", "--move-aside", "all")

    def check(self) -> None:
        self._check(self._first)

    @contextmanager
    def _measured(self, title: str) -> Iterator[None]:
        """Measure the block, and report its figures under this title.

        If a node runs, an application writes meanwhile.
        """
        self._title = title
        os.sync()
        with ExitStack() as stack:
            of_site = stack.enter_context(self._writing()) if self._first.is_running else {}
            self._meter.begin()
            yield
            figures = self._meter.read()
        self._report(title, figures | of_site)

    @contextmanager
    def _writing(self) -> Iterator[dict[str, float]]:
        """Yield a dictionary that gets its figures when the block ends."""
        figures: dict[str, float] = {}
        term = self._status(self._first)["current_term"]
        with Client(self._first.environment, module=APPLICATION) as application:
            application.call("begin_writing")
            yield figures
            writes = application.call("end_writing")
        figures["longest_write"] = max((seconds for seconds, _ in writes), default=0.0)
        figures["failed_writes"] = sum(bool(error) for _, error in writes)
        figures["elections"] = self._status(self._first)["current_term"] - term

    def _report(self, title: str, figures: dict[str, float]) -> None:
        print(json.dumps([title, figures]), flush=True)

    def _raft(self, *arguments: str) -> None:
        self._first.manage("raft", *arguments, timeout=TIMEOUT)

    def _status(self, node: NodeProcess) -> Any:
        if (status := node.status(TIMEOUT)) is None:
            raise TimeoutError(f"{node.node_id} gave no status within {TIMEOUT:g} s")
        return status

    def _start(self, node: NodeProcess) -> None:
        node.close()
        node.start()
        self._wait_until(lambda: is_ready(node))

    def _wait_until(self, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + TIMEOUT
        while not condition():
            self._cluster.refuse_dead()
            if time.monotonic() > deadline:
                raise TimeoutError(f"{self._title} has not ended within {TIMEOUT:g} s")
            time.sleep(POLL_INTERVAL)

    def _is_scanning(self) -> bool:
        threads = (self._status(node)["threads"][f"raftlog-{node.node_id}-scan"] for node in self._cluster.running)
        return any(not thread["doing"].startswith("waiting") for thread in threads)

    def _wait_for_scans(self) -> dict[str, float]:
        """Return the figures as of the end of the last scan."""
        while True:
            self._wait_until(lambda: not self._is_scanning())
            figures = self._meter.read()
            time.sleep(QUIET_TIME)
            if not self._is_scanning():
                return figures

    def _check(self, node: NodeProcess) -> None:
        with Client(node.environment, module=APPLICATION) as application:
            if (rows := application.call("count")) != self._original.rows:
                raise SystemExit(f"{node.node_id} has {rows:,} of {self._original.rows:,} rows")


def main() -> None:
    original, options, steps = json.loads(sys.argv[1])
    with ExitStack() as stack:
        turn = Turn(stack, Original(*original), options)
        for step in steps:
            getattr(turn, step)()


if __name__ == "__main__":
    main()
