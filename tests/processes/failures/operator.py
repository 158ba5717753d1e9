"""Somebody at the terminals of all hosts, who reads what `raft status` says and does what it names, word for word."""

import io
import re
import shlex
import subprocess

from raftlog.client.session import ClientSession
from raftlog.commands.values import codec
from raftlog.management.output import Output
from raftlog.management.raft.status import show
from raftlog.operations.ask import fetch_status
from raftlog.operations.status.collect import collect
from raftlog.operations.status.conditions import STOP
from raftlog.operations.status.report import ClusterReport
from raftlog.operations.status.sections import Found
from raftlog.raft.server.ports import APPLIED
from raftlog.utils import clock
from tests.hosts import Host, HostCluster
from tests.processes.failures.table import Failure, pattern
from tests.torture.writer import rows

TIMEOUT = 60.0  # seconds for anything, on a busy machine
QUESTION = re.compile(r"Type (?:'(yes)'|that number, ([\d,]+),) to continue: $")


class Operator:
    """One operator for all failures of test_failures.py, in the test's thread."""

    def __init__(self, cluster: HostCluster) -> None:
        self.cluster = cluster
        # The rows that were acknowledged. Each node must have them, once, whatever happened.
        self.written: list[str] = []
        # (host, command) of each step that `raft status` named last. carry_out() takes them.
        self.steps: list[tuple[str, str]] = []
        # False while a failure is not repaired. test_failures.py then takes a new cluster for the next one.
        self.is_whole = True
        # Those that must be up when all is well. Failures that change the members set it.
        self.members = "abc"

    # Reports

    def report(self, node_id: str) -> ClusterReport:
        """The report of `raft status` on that host, without the second that a process takes to start."""
        settings = self.cluster[node_id].settings
        return collect(settings, lambda target: fetch_status(settings, target, timeout=1.0))

    def wait_until_told(self, node_id: str, failure: Failure) -> None:
        """Wait until `raft status` on that host says the words of the failure, with its steps."""
        deadline = clock.monotonic() + TIMEOUT
        while not self._is_told((report := self.report(node_id)).conditions, failure):
            assert clock.monotonic() < deadline, report.conditions
            clock.sleep(0.1)
        show(report, Output(written := io.StringIO()))
        printed = " ".join(written.getvalue().split())
        for text in (failure.words, *(run for _, run in failure.steps)):
            assert pattern(text).search(printed), f"{text!r} is not in:\n{printed}"

    def _is_told(self, conditions: list[Found], failure: Failure) -> bool:
        """Keeps the steps that are below these words."""
        words = pattern(failure.words)
        told = [each for each in conditions if words.search(f"{each.node_id} {each.text}")]
        self.steps = [(step["on"], step["run"]) for each in told for step in each.steps]
        if not told or len(self.steps) != len(failure.steps):
            return False
        # Where the page says a, any host will do that is well.
        return all(
            (on == host or host == "a") and pattern(expected).fullmatch(run)
            for (on, run), (host, expected) in zip(self.steps, failure.steps, strict=True)
        )

    # Actions

    def wait_until_up(self, node: Host) -> None:
        self.cluster.wait_for(lambda found: found[node.node_id], TIMEOUT, f"{node.node_id} answers")

    def start_in_vain(self, node: Host) -> None:
        """Start a node that ends at once, and says why. `raft check-host` predicts that."""
        code, output = self.run(node, "python manage.py raft check-host")
        assert (code, "Traceback" in output) == (1, False), output
        node.start()
        assert node.wait(TIMEOUT) == 1, node.output()
        node.stop()  # it has ended: it is not missed from here on

    def carry_out(self) -> None:
        for host, step in self.steps:
            node = self.cluster[host]
            if step == STOP:
                node.stop()
            elif step.endswith(" raft run"):
                node.start()
                self.wait_until_up(node)
            else:
                code, output = self.run(node, step)
                assert code == 0, f"{step} on {host} ended with {code}:\n{output}"

    def run(self, node: Host, line: str) -> tuple[int, str]:
        """A command line on that host, its questions answered; returns exit code and output."""
        words = shlex.split(line)
        command = [*node.command, *words[2:]] if words[:2] == ["python", "manage.py"] else words
        pipe = subprocess.PIPE
        with subprocess.Popen(
            command, env=node.environment, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True
        ) as process:
            output = ""
            while letter := process.stdout.read(1):
                output += letter
                if asked := letter == " " and QUESTION.search(output):
                    process.stdin.write(f"{asked[1] or asked[2]}\n")
                    process.stdin.flush()
        return process.returncode, output

    # Whether all is well

    def write(self, node: Host) -> None:
        session = ClientSession(node.client())
        session.open(TIMEOUT)
        value = f"row {len(self.written)}"
        outcome = session.submit(codec.encode_command("bench.write_row", {"value": value}), TIMEOUT).wait(TIMEOUT + 1)
        assert outcome.status == APPLIED
        self.written.append(value)

    def wait_until_whole(self) -> None:
        """Every member is up, a write goes through, and each host has all rows."""
        deadline = clock.monotonic() + TIMEOUT
        while (report := self.report(self.members[0])).voters_up != len(self.members) or report.exit_code:
            self.cluster.refuse_dead()
            assert clock.monotonic() < deadline, report.conditions
            clock.sleep(0.1)
        self.write(self.cluster[self.members[-1]])
        self.cluster.wait_all_applied(TIMEOUT)
        for node_id in self.members:
            assert rows(self.cluster[node_id].database) == sorted(self.written), node_id
