"""An in-process cluster for tests: real nodes with their own threads and databases, and fault injection.

    with RaftCluster(3) as cluster:
        buy.propose(item_id=3)
        cluster.kill_leader()
        with cluster.on("b"):
            Item.objects.create(name="tea")
        cluster.assert_equal()

The network is in memory, as are the nodes' data directories on Linux. Both commands and transactions work.

A cluster replaces only the replicated database, so the others must be Django's test databases. They cannot be inside
the transaction of a TestCase, because threads of the leader run the commands and their hooks on other connections.
"""

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, ExitStack
from datetime import timedelta
from itertools import combinations, product
from pathlib import Path
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.test.utils import override_settings

from raftlog.backends.sqlite3.inspection.contents import MAX_SHOWN, differences, read_contents
from raftlog.client.node_log import NodeLog, log_replaced
from raftlog.client.propose import proposing_to
from raftlog.commands.decorator import Command
from raftlog.commands.registry import registry
from raftlog.commands.running.hooks import hook_threads
from raftlog.conf import Settings, absorb_environment, current_settings, load_settings  # noqa: TID251
from raftlog.conf.platforms import require_unix
from raftlog.django_internals.testing import is_testing
from raftlog.django_internals.transactions import blocks_of_test_case
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.operations.inspection.logged_calls import log_directory_replaced
from raftlog.testing.cluster.databases import NodeDatabases, temporary_directory
from raftlog.testing.cluster.network import MemoryNetwork
from raftlog.testing.cluster.node import ClusterNode
from raftlog.testing.isolation import refuse_real_databases, stop_background_work
from raftlog.utils import clock
from raftlog.utils.durations import in_seconds

START_TIMEOUT = 30.0  # seconds: the machine may be busy
HOOKS_TIMEOUT = 30.0  # seconds for the hooks that are still running at the end


class RaftCluster:
    """A single-use context manager that runs a cluster. The nodes' databases are always SQLite.

    Only the thread that entered the cluster may call its methods, but other threads may propose commands and use the
    ORM. Methods that take a node's name raise ValueError if there is no such node.

    Args:
        nodes: The number of nodes, from 1 to 9. They are named a, b, c, …
        alias: The alias of the replicated database. Defaults to RAFTLOG["DATABASE"].
        timeout: Seconds to wait for a proposal or a commit. Overrides RAFTLOG["PROPOSAL_TIMEOUT"].
        election_timeout: The election timeout in seconds. Replacing a killed leader takes two to three times as long.
        schedules: The periodic commands that the leader runs, by the wall clock. No others run.

    Attributes:
        names (list[str]): The names of all nodes.

    Raises:
        ValueError: `nodes` is invalid or, on entering, one of `schedules` has no valid schedule.
        ImproperlyConfigured: On entering, a timeout is outside the limits of the corresponding RAFTLOG key, or the
            test's other databases are real ones or inside a TestCase's transaction.
        AssertionError: On leaving, a thread of one of the nodes has failed, or a command's hook does not end.
    """

    def __init__(
        self,
        nodes: int = 3,
        *,
        alias: str = "",
        timeout: float | timedelta = 5.0,
        election_timeout: float | timedelta = 0.25,
        schedules: Iterable[Command[..., Any]] = (),
    ) -> None:
        if not 1 <= nodes <= 9:
            raise ValueError(f"nodes is {nodes}; a cluster in one process has 1 to 9")
        self.names = [chr(ord("a") + number) for number in range(nodes)]
        self.alias = alias or current_settings().database
        self.network = MemoryNetwork()
        self._timeout = in_seconds(timeout)
        self._election_timeout = in_seconds(election_timeout)
        self._schedules = list(schedules)
        self._databases = NodeDatabases(self.alias, self.names)
        self._nodes: dict[str, ClusterNode] = {}  # filled by __enter__
        self._cut: list[tuple[str, str]] = []  # pairs of nodes that partition() has separated, until heal()
        self._entered = ExitStack()  # what __exit__ undoes

    def __enter__(self) -> RaftCluster:
        require_unix()
        self._check_other_databases()
        stop_background_work()
        with ExitStack() as entering:
            entering.enter_context(registry.only_schedules(self._schedules))
            directory = entering.enter_context(temporary_directory())
            own = {**absorb_environment(), "DATABASE": self.alias, "PROPOSAL_TIMEOUT": self._timeout}
            entering.enter_context(override_settings(RAFTLOG=own))
            self._databases.open(directory)
            entering.callback(self._databases.close)
            logs = {name: NodeLog() for name in self.names}
            log: Any = OfThisThread(lambda: logs[self._databases.node_here()])
            entering.enter_context(log_replaced(self.alias, log))
            entering.callback(self.network.close)
            self._nodes = {name: ClusterNode(self._settings_of(name, directory), self.network) for name in self.names}
            proposer: Any = OfThisThread(lambda: self._node_here().server)
            entering.enter_context(proposing_to(proposer))
            entering.callback(stop_background_work)
            entering.callback(_wait_for_hooks)  # of the scheduled calls that ran while the nodes were stopping
            for node in reversed(self._nodes.values()):  # they stop starting with a, which needs the fewest transfers
                entering.callback(node.stop)
                node.start()
            entering.enter_context(log_directory_replaced(lambda: directory / self._node_here().name))
            self.wait_applied(timeout=START_TIMEOUT)
            entering.callback(hook_threads.wait, HOOKS_TIMEOUT)  # while hooks can still write
            self._entered = entering.pop_all()
        return self

    def _check_other_databases(self) -> None:
        others: list[Any] = [connections[alias] for alias in connections if alias != self.alias]
        if others and is_testing():
            refuse_real_databases(self.alias)
        for connection in others:
            if blocks_of_test_case(connection):
                raise ImproperlyConfigured(
                    f"DATABASES[{connection.alias!r}] is inside a TestCase's transaction, which would not roll back "
                    "what the cluster's threads write. Use RaftClusterTestCase"
                )

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        failures = [f"node {node.name}: {node.failure}" for node in self._nodes.values() if node.failure]
        self._entered.close()
        if failures and kind is None:
            raise AssertionError("; ".join(failures) + ". See the logged traceback")

    def _settings_of(self, name: str, directory: Path) -> Settings:
        return load_settings(
            {
                "NODE_ID": name,
                "MEMBERS": {each: f"ws://{each}.invalid:1" for each in self.names},  # the network needs no address
                "DATA_DIR": directory / name,
                "DATABASE": self.alias,
                "ELECTION_TIMEOUT": self._election_timeout,
                "SEGMENT_BYTES": 1 << 20,
            }
        )

    # Roles

    @property
    def running(self) -> list[str]:
        """The names of the nodes that are running, including paused ones."""
        return [name for name, node in self._nodes.items() if node.is_running]

    @property
    def _paused(self) -> list[str]:
        return [name for name in self.running if not self._nodes[name].gate.is_set()]

    def leader(self, *among: str, timeout: float | timedelta = 10.0) -> str:
        """Wait for a leader (one of `among`, if given) and return its name.

        Raises:
            TimeoutError: There is no such leader after `timeout` seconds.
        """
        found: str = self._wait(
            lambda: next((name for name in among or self.running if self._node(name).leads), ""), "a leader", timeout
        )
        return found

    def followers(self) -> list[str]:
        """Wait for a leader as leader() does, and return the names of the other running nodes."""
        leader = self.leader()
        return [name for name in self.running if name != leader]

    def on(self, name: str) -> AbstractContextManager[None]:
        """Return a context manager in which this thread uses the named node's database and proposes through that node.

        Outside such a block, the thread uses the first running node.
        """
        return self._databases.on(self._node(name).name)

    # Faults

    def kill(self, name: str) -> None:
        """Stop the named node abruptly. The node keeps its data directory and its database."""
        self._node(name).kill()
        if self.running:
            self._databases.leave(name, self.running[0])

    def kill_leader(self) -> str:
        """Wait for a leader as leader() does, kill that node, and return its name."""
        leader = self.leader()
        self.kill(leader)
        return leader

    def restart(self, name: str) -> None:
        """Start the named node, killing it first if it is running."""
        if self._node(name).is_running:
            self.kill(name)
        self._node(name).start()
        self._connect()

    def partition(self, *groups: list[str]) -> None:
        """Cut the network between these groups until heal(): `cluster.partition(["a"], ["b", "c"])`."""
        known = [[self._node(name).name for name in group] for group in groups]
        for ones, others in combinations(known, 2):
            self._cut += product(ones, others)
        self._connect()

    def heal(self) -> None:
        """End all partitions. Paused nodes stay paused."""
        self._cut.clear()
        self._connect()

    def pause(self, name: str) -> None:
        """Stop the named node from receiving, sending and applying until resume().

        The node's election timer keeps running.
        """
        self._node(name).gate.clear()
        self._connect()

    def resume(self, name: str) -> None:
        """Resume a node that was paused by pause()."""
        self._node(name).gate.set()
        self._connect()

    def _connect(self) -> None:
        self.network.cut([*self._cut, *product(self._paused, self.names)])

    # Comparing

    def wait_applied(self, *names: str, timeout: float | timedelta = 10.0) -> int:
        """Wait until the hooks of commands have run and the nodes have applied all entries. Return the last index.

        Args:
            *names: The nodes to wait for. Defaults to all that are running and not paused. During a partition, name
                the nodes on one side.
            timeout: Seconds to wait for a leader, and again for the entries to be applied.

        Raises:
            TimeoutError: The timeout expired. The message shows the progress of each node.
        """
        nodes = [self._node(name) for name in names or self.running if name not in self._paused]
        leader = self._node(self.leader(*(node.name for node in nodes), timeout=timeout))
        hook_threads.wait(in_seconds(timeout))
        index = leader.server.state.raft.commit_index

        def progress() -> str:
            reached = ", ".join(f"{node.name} (at {node.machine.last_applied})" for node in nodes)
            return f"entry {index} applied on {reached}"

        self._wait(lambda: all(node.machine.last_applied >= index for node in nodes), progress, timeout)
        return index

    def assert_equal(self, *names: str, timeout: float | timedelta = 10.0) -> None:
        """Call wait_applied() with the same arguments, and then compare the databases of those nodes.

        Raises:
            AssertionError: The databases differ. The message names the table, key, column and both values.
            TimeoutError: The nodes did not catch up within `timeout` seconds.
        """
        self.wait_applied(*names, timeout=timeout)
        self._compare([name for name in names or self.running if name not in self._paused])

    def _compare(self, names: list[str]) -> None:
        first, *others = names
        expected = read_contents(self.path(first))
        problems: list[str] = []
        for other in others:
            found = differences(expected, read_contents(self.path(other)))
            problems += [difference.describe(f"on {first}", f"on {other}") for difference in found]
        if problems:
            more = [f"and {len(problems) - MAX_SHOWN} more"] if len(problems) > MAX_SHOWN else []
            raise AssertionError("the databases differ:\n  " + "\n  ".join(problems[:MAX_SHOWN] + more))

    def path(self, name: str) -> Path:
        """Return the path of the named node's SQLite file."""
        return self._databases.paths[self._node(name).name]

    def _node(self, name: str) -> ClusterNode:
        if name not in self._nodes:
            raise ValueError(f"there is no node {name!r}; the nodes are {', '.join(self.names)}")
        return self._nodes[name]

    def _wait(self, condition: Callable[[], Any], what: str | Callable[[], str], timeout: float | timedelta) -> Any:
        timeout = in_seconds(timeout)
        deadline = clock.monotonic() + timeout
        while not (result := condition()):
            if clock.monotonic() >= deadline:
                raise TimeoutError(
                    f"not within {timeout:g} s: {what if isinstance(what, str) else what()}. "
                    "Check that a majority is running and connected, or increase the timeout"
                )
            clock.sleep(0.002)
        return result

    def _node_here(self) -> ClusterNode:
        """Return the node on the calling thread's host. Raises NodeUnavailable if it is down."""
        node = self._nodes[self._databases.node_here()]
        if not node.is_running:
            others = ", ".join(self.running) or "none"
            raise NodeUnavailable(
                f"node {node.name} is down: cluster.restart({node.name!r}), or work on a host whose node runs "
                f"({others}): with cluster.on(…)"
            )
        return node


def _wait_for_hooks() -> None:
    if not hook_threads.wait(HOOKS_TIMEOUT):
        raise AssertionError(f"a command's hook did not end within {HOOKS_TIMEOUT:g} s. Look for one that blocks")


class OfThisThread:
    """A proxy for a per-host object, which forwards each call to the instance on the calling thread's host."""

    def __init__(self, choose: Callable[[], Any]) -> None:
        self._choose = choose

    @property
    def of_this_thread(self) -> Any:
        return self._choose()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._choose(), name)
