"""A cluster in the test's own process: real nodes with their threads, a database for each, and faults on demand.

    with Cluster(3) as cluster:
        buy.propose(item_id=3)
        cluster.kill_leader()
        with cluster.on("b"):
            Item.objects.create(name="tea")
        cluster.assert_equal()

The network is in memory, and so are the folders of the nodes, on Linux. Commands and transactions both work.

A cluster needs no test database of Django. It cannot work inside the transaction of a TestCase, because other threads
with other connections apply the commands.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from itertools import combinations, product
from pathlib import Path
from typing import Any

from django.conf import settings as django_settings
from django.test.utils import override_settings

from raftlog.client.node_log import NodeLog, log_replaced
from raftlog.client.propose import limits, proposing_to
from raftlog.conf import Settings, load_settings
from raftlog.exceptions import NodeUnavailable
from raftlog.runtime import clock
from raftlog.testing.cluster.contents import MAX_SHOWN, differences, read_contents
from raftlog.testing.cluster.databases import NodeDatabases, temporary_directory
from raftlog.testing.cluster.network import MemoryNetwork
from raftlog.testing.cluster.node import ClusterNode

START_TIMEOUT = 30.0  # seconds: the machine may be busy


class Cluster:
    """A context manager, to be entered once. Only the thread that entered it calls its methods.

    Other threads may propose commands and use the ORM.

    Args:
        nodes: how many. They are called a, b, c, …
        alias: of the replicated database. The default is RAFTLOG["DATABASE"].
        timeout: seconds for a proposal or a commit, in place of RAFTLOG["PROPOSAL_TIMEOUT"].
        election_timeout: seconds. A new leader follows a killed one after two to three election timeouts.
        engine: ENGINE of the databases. The default is the project's own, or raftlog's for SQLite.

    Raises ValueError. Entering it raises SettingsError if a timeout is outside the limits of its key in RAFTLOG.
    """

    def __init__(
        self, nodes: int = 3, *, alias: str = "", timeout: float = 5.0, election_timeout: float = 0.25, engine: str = ""
    ) -> None:
        if not 1 <= nodes <= 9:
            raise ValueError(f"nodes is {nodes}; a cluster in one process has 1 to 9")
        self.names = [chr(ord("a") + number) for number in range(nodes)]
        self.alias = alias or limits().alias
        self.network = MemoryNetwork()
        self._timeout = timeout
        self._election_timeout = election_timeout
        self._databases = NodeDatabases(self.alias, self.names, engine)
        self._nodes: dict[str, ClusterNode] = {}  # filled by __enter__
        self._cut: list[tuple[str, str]] = []  # pairs of nodes that partition() has separated, until heal()
        self._entered = ExitStack()  # what __exit__ undoes

    def __enter__(self) -> Cluster:
        with ExitStack() as entering:
            folder = entering.enter_context(temporary_directory())
            own = {**getattr(django_settings, "RAFTLOG", {}), "DATABASE": self.alias, "PROPOSAL_TIMEOUT": self._timeout}
            entering.enter_context(override_settings(RAFTLOG=own))
            self._databases.open(folder)
            entering.callback(self._databases.close)
            logs = {name: NodeLog() for name in self.names}
            log: Any = OfThisThread(lambda: logs[self._databases.node_here()])
            entering.enter_context(log_replaced(self.alias, log))
            entering.callback(self.network.close)
            self._nodes = {name: ClusterNode(self._settings_of(name, folder), self.network) for name in self.names}
            for node in reversed(self._nodes.values()):  # they stop from a on, which needs the fewest hand-overs
                entering.callback(node.stop)
                node.start()
            proposer: Any = OfThisThread(lambda: self._node_here().server)
            entering.enter_context(proposing_to(proposer))
            self.wait_applied(timeout=START_TIMEOUT)
            self._entered = entering.pop_all()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        failures = [f"node {node.name}: {node.failure}" for node in self._nodes.values() if node.failure]
        self._entered.close()
        if failures and kind is None:
            raise AssertionError("; ".join(failures) + ". See the logged traceback")

    def _settings_of(self, name: str, folder: Path) -> Settings:
        return load_settings(
            {
                "NODE_ID": name,
                "MEMBERS": {each: f"ws://{each}.invalid:1" for each in self.names},  # the network needs no address
                "DATA_DIR": folder / name,
                "DATABASE": self.alias,
                "ELECTION_TIMEOUT": self._election_timeout,
                "SEGMENT_BYTES": 1 << 20,
            }
        )

    # Roles

    @property
    def running(self) -> list[str]:
        return [name for name, node in self._nodes.items() if node.is_running]

    @property
    def _paused(self) -> list[str]:
        return [name for name in self.running if not self._nodes[name].gate.is_set()]

    def leader(self, *among: str, timeout: float = 10.0) -> str:
        """Wait for a leader (one of `among`, if given), and return its name. Raises TimeoutError."""
        found: str = self._wait(
            lambda: next((name for name in among or self.running if self._node(name).leads), ""), "a leader", timeout
        )
        return found

    def followers(self) -> list[str]:
        leader = self.leader()
        return [name for name in self.running if name != leader]

    def on(self, name: str) -> AbstractContextManager[None]:
        """Inside the block, this thread uses the database of that node, and proposes through that node.

        Outside of such a block it uses the first node that runs.
        """
        return self._databases.on(self._node(name).name)

    # Faults

    def kill(self, name: str) -> None:
        """End a node at once. It keeps its folder and its database."""
        self._node(name).kill()
        if self.running:
            self._databases.leave(name, self.running[0])

    def kill_leader(self) -> str:
        """Kill the leader, and return its name."""
        leader = self.leader()
        self.kill(leader)
        return leader

    def restart(self, name: str) -> None:
        """Start a node. If it runs, it is killed first."""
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
        """Until resume(), the node receives, sends and applies nothing. Its election timer runs on."""
        self._node(name).gate.clear()
        self._connect()

    def resume(self, name: str) -> None:
        self._node(name).gate.set()
        self._connect()

    def _connect(self) -> None:
        self.network.cut([*self._cut, *product(self._paused, self.names)])

    # Comparing

    def wait_applied(self, *names: str, timeout: float = 10.0) -> int:
        """Wait until these nodes have applied all committed entries, and return the index of the last one.

        The default is all nodes that run and are not paused. In a partition, name the nodes of one side.
        Raises TimeoutError, whose message has the progress of each node.
        """
        nodes = [self._node(name) for name in names or self.running if name not in self._paused]
        leader = self._node(self.leader(*(node.name for node in nodes), timeout=timeout))
        index = leader.server.state.raft.commit_index

        def words() -> str:
            reached = ", ".join(f"{node.name} (at {node.machine.last_applied})" for node in nodes)
            return f"entry {index} applied on {reached}"

        self._wait(lambda: all(node.machine.last_applied >= index for node in nodes), words, timeout)
        return index

    def assert_equal(self, *names: str, timeout: float = 10.0) -> None:
        """Wait as wait_applied() does, and compare the databases of these nodes.

        Raises AssertionError if they differ. The message names the table, key, column and both values.
        """
        self.wait_applied(*names, timeout=timeout)
        self._compare([name for name in names or self.running if name not in self._paused])

    def _compare(self, names: list[str]) -> None:
        first, *others = names
        expected = read_contents(self.path(first))
        problems: list[str] = []
        for other in others:
            found = differences(expected, read_contents(self.path(other)))
            problems += [difference.words(f"on {first}", f"on {other}") for difference in found]
        if problems:
            more = [f"and {len(problems) - MAX_SHOWN} more"] if len(problems) > MAX_SHOWN else []
            raise AssertionError("the databases differ:\n  " + "\n  ".join(problems[:MAX_SHOWN] + more))

    def path(self, name: str) -> Path:
        """The path of a node's SQLite file."""
        return self._databases.paths[self._node(name).name]

    def _node(self, name: str) -> ClusterNode:
        if name not in self._nodes:
            raise ValueError(f"there is no node {name!r}; the nodes are {', '.join(self.names)}")
        return self._nodes[name]

    def _wait(self, condition: Callable[[], Any], what: str | Callable[[], str], timeout: float) -> Any:
        deadline = clock.monotonic() + timeout
        while not (result := condition()):
            if clock.monotonic() >= deadline:
                raise TimeoutError(
                    f"not within {timeout:g} s: {what if isinstance(what, str) else what()}. "
                    "Check that a majority runs and is connected, or raise the timeout"
                )
            clock.sleep(0.002)
        return result

    def _node_here(self) -> ClusterNode:
        """The node of the calling thread's host. Raises NodeUnavailable if it is down."""
        node = self._nodes[self._databases.node_here()]
        if not node.is_running:
            others = ", ".join(self.running) or "none"
            raise NodeUnavailable(
                f"node {node.name} is down: cluster.restart({node.name!r}), or work on a host whose node runs "
                f"({others}): with cluster.on(…)"
            )
        return node


class OfThisThread:
    """Stands for one object on each host, and passes each call on to that of the calling thread's host."""

    def __init__(self, choose: Callable[[], Any]) -> None:
        self._choose = choose

    @property
    def of_this_thread(self) -> Any:
        return self._choose()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._choose(), name)
