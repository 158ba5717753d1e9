"""One torture run, from the first node's start to the result. Everything it starts ends with it."""

import shutil
import signal
import tempfile
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from raftlog.exceptions import RaftlogError
from raftlog.testing.processes import ProcessCluster, leader_of, node_names
from raftlog.utils import clock
from tests.torture import verify
from tests.torture.disks import Disks
from tests.torture.exactly_once import ExactlyOnce
from tests.torture.feed import Feed
from tests.torture.fresh_reads import FreshReads
from tests.torture.learners import Learners
from tests.torture.locks import Locks
from tests.torture.machines import Machines
from tests.torture.mixed import Mixed
from tests.torture.nemesis import Nemesis
from tests.torture.network import Network, make_network
from tests.torture.options import Options
from tests.torture.random_commands import RandomCommands
from tests.torture.reads import Reads
from tests.torture.recorded import Commands, Orm
from tests.torture.report import Report
from tests.torture.schedule import ALL_HOST_FAULTS, CONNECTION_FAULTS, Round, Schedule
from tests.torture.scheduled import Scheduled
from tests.torture.sick_host import SickHost
from tests.torture.workload import Workload

WORKLOADS: dict[str, type[Workload]] = {
    "commands": Commands,
    "orm": Orm,
    "exactly-once": ExactlyOnce,
    "feed": Feed,
    "fresh-reads": FreshReads,
    "learners": Learners,
    "locks": Locks,
    "mixed": Mixed,
    "random-commands": RandomCommands,
    "reads": Reads,
    "scheduled": Scheduled,
    "sick-host": SickHost,
}
START_TIMEOUT = 120.0  # seconds, for the first leader
RECOVERY_TIMEOUT = 90.0  # seconds, from the end of all faults of a round to an acknowledged command
PROGRESS_TIMEOUT = 20.0  # seconds before the end of a fault of all hosts, in which a command must be acknowledged
APPLY_TIMEOUT = 180.0  # seconds, at the end, until every node has applied everything
STOP_TIMEOUT = 30.0  # seconds, at the end, for the nodes to stop as asked
POLL = 0.05  # seconds
POLL_WORKLOAD = 0.25  # seconds


Tell = Callable[[str], None]


def workload_of(options: Options) -> type[Workload]:
    if options.engine == "postgresql":
        from tests.torture import postgresql_workload  # it needs psycopg

        return postgresql_workload.WORKLOADS[options.workload]
    return WORKLOADS[options.workload]


def settings_of(options: Options) -> dict[str, object]:
    """Return the timeouts and the workload's other keys of RAFTLOG."""
    settings = {"ELECTION_TIMEOUT": options.election_timeout, **workload_of(options).settings}
    if options.default_timeouts:
        return {key: value for key, value in settings.items() if not key.endswith("_TIMEOUT")}
    return settings


def torture(options: Options, tell: Tell) -> Report:
    """Do one run. `tell` often gets a line about the progress. Raises RaftlogError if the run cannot start."""
    directory = options.directory or Path(tempfile.mkdtemp(prefix="raftlog-torture-"))
    directory.mkdir(parents=True, exist_ok=True)
    keep = True
    try:
        network = make_network(options.network, node_names(options.nodes))
        try:
            report = _Run(options, directory.absolute(), network, tell).run()
        finally:
            network.close()
        keep = bool(report.violations)
    except KeyboardInterrupt, SystemExit:
        keep = False
        raise
    finally:
        if keep or options.directory is not None:
            tell(f"databases, logs and records of the run: {directory}")
        else:
            shutil.rmtree(directory)
    if keep or options.directory is not None:
        report.directory = str(directory)
    return report


class _Run:
    """One run: the cluster, its clients and the faults. run() returns the report."""

    def __init__(self, options: Options, directory: Path, network: Network, tell: Tell) -> None:
        self._options = options
        self._directory = directory
        self._network = network
        self._tell = tell
        workload = workload_of(options)
        names = node_names(options.nodes)
        disks = Disks(directory, names)
        scheme = "wss:" if options.tls else "ws:"
        if options.tls and network.kind == "proxy":
            raise RaftlogError("--tls requires --network netns, because a proxy reads the name of the sending node")
        self._cluster = ProcessCluster(
            options.nodes,
            directory,
            settings_module=workload.settings_module,
            options={
                "CLUSTER": "torture",
                "MEMBERS": {name: url.replace("ws:", scheme) for name, url in network.members.items()},
                "SEGMENT_BYTES": options.segment_bytes,
                "LEASES": options.leases,
                **settings_of(options),
            },
            node_options=network.node_options(),
        )
        for node in self._cluster:
            node.environment |= disks.environment(node.node_id)
        self._machines = Machines(self._cluster, directory)
        self._workload = workload(self._cluster, options)
        clients, servers = self._workload.clients, self._workload.servers
        self._nemesis = Nemesis(
            self._cluster, network, disks, self._machines, clients, options.seed, servers, self._workload.sick_primaries
        )
        self._report = Report(
            command=options.command,
            seed=options.seed,
            nodes=options.nodes,
            network=network.kind,
            workload=options.workload,
            minutes=options.minutes,
        )
        self._next_poll = 0.0  # when _proceed() polls the workload again
        self._round = 0  # the number of the present round, for the line of progress

    def run(self) -> Report:
        try:
            self._start()
            self._report.started_at = clock.monotonic()
            try:
                self._rounds(self._report.started_at + self._options.minutes * 60)
            finally:
                self._heal()
            self._report.ended_at = clock.monotonic()
            self._finish()
            self._judge()
            self._stop()
        finally:
            self._machines.close()
            self._cluster.close()
            self._workload.close()
        return self._report

    def _start(self) -> None:
        for node in self._cluster if self._options.tls else ():
            node.manage("raft", "certificates")
        self._tell("making databases")
        self._workload.before_start()
        for node in self._cluster:
            node.command = [*self._network.command_prefix(node.node_id), *node.command]
        self._tell(f"starting {self._options.nodes} nodes")
        self._cluster.start()
        statuses = self._cluster.wait_for(
            lambda found: leader_of(found) is not None or len(self._cluster.running) < len(self._cluster),
            START_TIMEOUT,
            "a first leader",
        )
        if len(self._cluster.running) < len(self._cluster):
            raise RaftlogError(f"a node did not start:\n{self._cluster.describe(statuses)}")
        self._tell("preparing the workload")
        self._workload.start()
        self._await_progress(clock.monotonic(), START_TIMEOUT)

    # Faults

    def _rounds(self, end: float) -> None:
        options, workload = self._options, self._workload
        kinds = options.kinds or workload.kinds
        if options.all_hosts:
            kinds += ALL_HOST_FAULTS
        for round in Schedule(options.seed, options.nodes, kinds, workload.fault_seconds):
            # Faults that last long are few, so each kind comes once, however short the run.
            are_long = workload.fault_seconds or not set(kinds).isdisjoint(CONNECTION_FAULTS)
            is_due = are_long and round.number <= len(options.kinds or workload.kinds)
            if clock.monotonic() >= end and workload.is_finished() and not is_due:
                return
            self._report.rounds = self._round = round.number
            self._one_round(round)
            healed_at = clock.monotonic()
            if not self._await_progress(healed_at, RECOVERY_TIMEOUT):
                names = ", ".join(fault.kind for fault in round.faults)
                self._report.violations.append(
                    f"no command was acknowledged for {RECOVERY_TIMEOUT:g} s after the faults of round {round.number} "
                    f"({names}) had ended:\n{self._cluster.describe(self._cluster.statuses())}"
                )
                return
            self._report.recoveries.append(round_to_ms(clock.monotonic() - healed_at))
            self._wait(clock.monotonic() + round.quiet_period)

    def _one_round(self, round: Round) -> None:
        began = clock.monotonic()
        for fault in round.faults:
            self._wait(began + fault.starts)
            self._nemesis.strike(fault)
        acknowledged_at = 0.0
        while self._nemesis.active:
            acknowledged_at = self._workload.last_acknowledged()  # before _proceed() ends the fault
            self._proceed()
        last = self._nemesis.strikes[-1]
        if last.kind in ALL_HOST_FAULTS and acknowledged_at < last.ended_at - PROGRESS_TIMEOUT:
            self._report.violations.append(
                f"no command was acknowledged in the last {PROGRESS_TIMEOUT:g} s of {last.kind} in round {round.number}"
            )
        self._nemesis.await_stops(self._proceed, lambda since: self._workload.last_acknowledged() > since + 5.0)
        self._await_whole()

    def _await_whole(self) -> None:
        """Wait until nodes that were set back have all entries again. Before that, a second failure could lose some."""
        if words := self._machines.await_whole():
            self._report.violations.append(words)

    def _wait(self, until: float) -> None:
        while clock.monotonic() < until:
            self._proceed()

    def _proceed(self) -> None:
        """Called often while the run waits. It ends faults, polls the workload, and shows the progress."""
        self._nemesis.tick()
        if clock.monotonic() >= self._next_poll:
            self._workload.poll()
            self._next_poll = clock.monotonic() + POLL_WORKLOAD
            self._tell(self._progress())
        clock.sleep(POLL)

    def _progress(self) -> str:
        faults = ", ".join(map(str, self._nemesis.active)) or "no faults"
        violations = len(self._nemesis.found) + len(self._report.violations)
        return f"round {self._round}: {self._workload.progress()}, {violations} violations | {faults}"

    def _await_progress(self, since: float, timeout: float) -> bool:
        while self._workload.last_acknowledged() <= since:
            if clock.monotonic() >= since + timeout:
                return False
            self._proceed()
        return True

    # The end

    def _heal(self) -> None:
        self._nemesis.heal_all()
        self._nemesis.await_stops(self._proceed, lambda since: False)
        self._await_whole()
        self._nemesis.tick()

    def _finish(self) -> None:
        report = self._report
        self._tell("waiting for the clients to finish their calls")
        report.violations += self._workload.stop()
        self._tell("waiting until every node has applied everything")
        try:
            self._cluster.wait_all_applied(APPLY_TIMEOUT)
        except RaftlogError as error:
            report.violations.append(str(error))
        self._nemesis.tick()
        if words := self._machines.time_problem():
            report.violations.append(words)
        leader = [status for status in self._cluster.statuses().values() if status]
        report.last_term = max((status["current_term"] for status in leader), default=0)

    def _judge(self) -> None:
        report, nemesis = self._report, self._nemesis
        databases = self._workload.databases()
        self._tell("comparing the databases")
        differences, report.applied_index = verify.compare_databases(databases)
        report.databases_equal = not differences
        self._tell("checking the histories")
        report.violations += [*nemesis.found, *differences, *self._workload.judge(report, databases, nemesis.strikes)]
        report.minutes = round((report.ended_at - report.started_at) / 60, 2)
        report.client_processes = self._workload.clients.started
        report.faults = dict(Counter(strike.kind for strike in nemesis.strikes))
        report.node_restarts = nemesis.restarts

    def _stop(self) -> None:
        """End the nodes as asked, and compare what they leave on disk."""
        self._tell("stopping the nodes and comparing their logs")
        violations = self._report.violations
        for node in self._cluster:
            node.send_signal(signal.SIGTERM)
        deadline = clock.monotonic() + STOP_TIMEOUT
        for node in self._cluster:
            code = node.wait(max(0.1, deadline - clock.monotonic()))
            if code != 0:
                violations.append(
                    f"node {node.node_id} ended with {code} (None: not at all) when it was asked to:\n{node.output(25)}"
                )
        self._cluster.close()
        directories = {node.node_id: node.settings.data_dir for node in self._cluster}
        differences, self._report.log_entries = verify.compare_logs(directories, self._report.applied_index)
        violations += differences


def round_to_ms(seconds: float) -> float:
    return round(seconds, 3)
