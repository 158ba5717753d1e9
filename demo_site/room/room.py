"""The cluster behind the page: the nodes, the network between them, and the state that they report.

Everything runs in the page server's event loop. That is in the main thread, because the nodes exit with the thread that
started them.
"""

import asyncio
import itertools
import json
from collections.abc import Callable, Iterable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from demo_site.demo.startup import start_cluster
from demo_site.demo.story import Story as ConsoleStory
from demo_site.room.context import PAGE_VARIABLE, SITES_VARIABLE, USER
from demo_site.room.entries import RecentEntries
from demo_site.room.held import VOTES
from demo_site.room.proxy import ProxyNetwork
from demo_site.room.story import Story
from demo_site.room.view import SHOWN, View, health_of
from demo_site.room.witness import DIRECTORY_VARIABLE, MAX_BYTES, ROOM, open_socket
from demo_site.room.words import named
from raftlog.testing.processes import ProcessCluster, free_ports, node_names
from raftlog.utils import clock

# A killed leader is noticed immediately, because its connections close. A partitioned one is noticed after this time.
ELECTION_TIMEOUT = 1.5  # seconds; in slow motion, votes take nearly this long
FLIGHT = 0.9  # seconds that a message takes in slow motion
PACES = {"live": (0.0, False), "slow": (FLIGHT, False), "steps": (FLIGHT, True)}
POLL_INTERVAL = 0.05  # seconds
BANK_INTERVAL = 0.4  # seconds between reads of the nodes' rows
SILENT = 2.5  # seconds without a report after which a node counts as starting


class Faults(NamedTuple):
    """What has been done to the nodes and the network, and is not undone yet."""

    killed: tuple[str, ...]
    cut_groups: tuple[frozenset[str], ...]


class Room:
    """The demo's nodes and the network between them.

    It is created and started before the event loop runs, and healed and closed after the loop ends.
    """

    def __init__(
        self, count: int, directory: Path, command: tuple[str, ...], environment: dict[str, str], page_port: int
    ) -> None:
        names = node_names(count)
        spare_port, *ports = free_ports(2 * count + 1)
        self.page_port = page_port or spare_port  # chosen now, because the nodes' sites link to the page
        self._socket_directory = TemporaryDirectory(prefix="raftlog-room-")  # a short path, as sockets need
        self._socket = open_socket(Path(self._socket_directory.name) / ROOM)
        self.network = ProxyNetwork(names, ports)
        self.sites = {name: f"http://127.0.0.1:{port}/" for name, port in zip(names, ports[count:], strict=True)}
        variables = {DIRECTORY_VARIABLE: self._socket_directory.name, SITES_VARIABLE: json.dumps(self.sites)}
        variables[PAGE_VARIABLE] = f"http://127.0.0.1:{self.page_port}/"
        self.cluster = ProcessCluster(
            count,
            directory,
            settings_module="demo_site.room.node_settings",
            command=command,
            options={"CLUSTER": "demo", "MEMBERS": self.network.members, "ELECTION_TIMEOUT": ELECTION_TIMEOUT},
            node_options=self.network.node_options(),
            environment=environment | variables,
        )
        self.majority = count // 2 + 1
        # Each node's last report, and when it arrived. For a killed node, it describes what is on its disk.
        self.seen: dict[str, dict[str, Any]] = {name: {} for name in names}
        self._heard_at = dict.fromkeys(names, float("-inf"))
        self._groups: list[frozenset[str]] = []  # the network is cut between them and the rest
        self.pace, self._step = "live", 0
        self._steps_by_itself = False  # in "step by step", while a request to a node's site is waiting
        self._asked: dict[int, asyncio.Future[str]] = {}  # payments without an answer
        self._numbers = itertools.count(1)  # of the payments
        self.view = View(sites=self.sites, user=USER)
        self.story = Story(self.view)
        self._entries = RecentEntries(self.view)

    def start(self, progress: ConsoleStory) -> None:
        """Start the nodes, and make the tables."""
        start_cluster(self.cluster, progress)
        self._refresh_view()

    def heal(self) -> int:
        """Restore all nodes and wait for the last payments. Return the index that all have applied.

        Raises ProcessTimeout.
        """
        for node_id in self.seen:
            self.bring_back(node_id)
        self.cluster.wait_for_leader(60)
        self._step += 1  # a node that reports this step has received every earlier payment
        self.set_pace("live")
        self._socket.settimeout(60)
        while any(seen["step"] != self._step or seen["proposing"] for seen in self.seen.values()):
            self._receive()
        return self.cluster.wait_all_applied(120)

    def close(self) -> None:
        self.cluster.close()
        self.network.close()
        self._socket.close()
        self._socket_directory.cleanup()

    # Nodes and network

    def kill(self, *node_ids: str) -> None:
        self.cluster.kill(node_ids)
        self._refresh_view()

    def cut(self, *node_ids: str) -> None:
        """Cut the network between these nodes and all others."""
        self._groups.append(frozenset(node_ids))
        self._partition()

    def bring_back(self, node_id: str) -> None:
        node = self.cluster[node_id]
        self._groups = [rest for group in self._groups if (rest := group - {node_id})]
        self._partition()
        if not node.is_running:
            self._heard_at[node_id] = float("-inf")
            node.start()
        self._refresh_view()

    def _partition(self) -> None:
        pairs = {(a, b) for a in self.seen for b in self.seen if not self.can_reach(a, b)}
        self.network.cut(pairs)
        self._refresh_view()

    def faults(self) -> Faults:
        return Faults(tuple(node.node_id for node in self.cluster if not node.is_running), tuple(self._groups))

    def can_reach(self, one: str, other: str) -> bool:
        return all((one in group) == (other in group) for group in self._groups)

    def is_cut(self, node_id: str) -> bool:
        return any(node_id in group for group in self._groups)

    def reach(self) -> dict[str, int]:
        """Return, for each node, how many running nodes it can reach, itself included."""
        up = self.up
        return {node_id: sum(self.can_reach(node_id, other) for other in up) for node_id in self.seen}

    def with_majority(self) -> list[str]:
        """Return the nodes that are up and can reach a majority."""
        reach = self.reach()
        return [node_id for node_id in self.up if reach[node_id] >= self.majority]

    def with_waiting_request(self) -> list[str]:
        """Return the nodes that can reach a majority, and whose site has a request that waits for messages."""
        return [node_id for node_id in self.with_majority() if self.seen[node_id]["has_waiting_request"]]

    def set_pace(self, pace: str) -> None:
        if self.pace == "steps" != pace:
            self._step += 1  # or the messages that are waiting for a step would never leave
        self.pace = pace
        self._send_pace(self.seen)

    def step(self) -> None:
        """Release the messages that are waiting for a step."""
        self._step += 1
        self._send_pace(self.seen)

    def _step_for_requests(self) -> None:
        """Advance the steps automatically while a request to a node's site is waiting for messages.

        A request to a site has the usual timeouts, so it would fail if it had to wait for the visitor's steps.
        """
        waiting = self.with_waiting_request() if self.pace == "steps" else []
        if bool(waiting) == self._steps_by_itself:
            return
        self._steps_by_itself = bool(waiting)
        if waiting:
            self.story.say(
                f"A visitor is waiting for the site on {named(waiting)}, so the demo takes the steps itself."
            )
            self._step += 1
        self._send_pace(self.seen)

    def _send_pace(self, node_ids: Iterable[str]) -> None:
        seconds, by_steps = PACES[self.pace]
        for node_id in node_ids:
            self._send(node_id, {"pace": [seconds, by_steps and not self._steps_by_itself, self._step]})

    # Messages to and from the nodes

    async def run(self) -> None:
        """Receive reports and refresh the view until the event loop ends."""
        asyncio.get_running_loop().add_reader(self._socket, self._receive)
        while True:
            self._step_for_requests()
            self._refresh_view()
            await asyncio.sleep(POLL_INTERVAL)

    async def run_banks(self) -> None:
        """Read the nodes' rows until the event loop ends. This is separate from run(), as a busy disk may delay it."""
        while True:
            for node in self.cluster:
                if node.is_running:
                    await self.view.show_bank(node.node_id, node.database, self.seen[node.node_id].get("applied"))
            await asyncio.sleep(BANK_INTERVAL)

    def _send(self, node_id: str, message: dict[str, Any]) -> bool:
        """Return whether the message was sent, which fails if the node is down."""
        try:
            self._socket.sendto(json.dumps(message).encode(), f"{self._socket_directory.name}/{node_id}")
        except OSError:
            return False
        return True

    def _receive(self) -> None:
        report = json.loads(self._socket.recv(MAX_BYTES))
        node_id = report.pop("node")
        seen = self.seen[node_id]
        if seen.get("pid") != report["pid"]:
            self._send_pace([node_id])  # it has just started
        self._heard_at[node_id] = clock.monotonic()
        for number, answer in report.pop("answers", ()):
            if (asked := self._asked.get(number)) is not None and not asked.done():
                asked.set_result(answer)
        for index, term, label in report.pop("entries", ()):
            self._entries.add(index, term, label)
        for event in report.pop("events", ()):
            self.story.event(node_id, event, len(self.seen))
        self.seen[node_id] = after = seen | report
        self.story.replaced(node_id, seen, after)

    async def pay(self, node_id: str, command: str, payments: list[dict[str, Any]], timeout: float) -> list[str]:
        """Have a node run this command of the bank, or "note", for each payment. Return its answers: see Witness."""
        loop = asyncio.get_running_loop()
        asked = {next(self._numbers): loop.create_future() for _ in payments}
        self._asked |= asked
        waiting = [[number, command, payment, timeout] for number, payment in zip(asked, payments, strict=True)]
        try:
            while waiting and self.cluster[node_id].is_running:
                if self._send(node_id, {"pay": waiting[:100]}):
                    del waiting[:100]
                else:
                    await asyncio.sleep(POLL_INTERVAL)
            deadline = clock.monotonic() + timeout + 5
            unanswered = set(asked.values())
            while unanswered and self.cluster[node_id].is_running and clock.monotonic() < deadline:
                _, unanswered = await asyncio.wait(unanswered, timeout=POLL_INTERVAL)
        finally:
            if abandoned := [number for number, future in asked.items() if not future.done()]:
                self._send(node_id, {"abandon": abandoned})
            for number in asked:
                del self._asked[number]
        return [future.result() if future.done() else "unknown" for future in asked.values()]

    # The view

    def _refresh_view(self) -> None:
        """Show the nodes, the messages in flight and the cluster's health."""
        reach, view = self.reach(), self.view
        for node_id, seen in self.seen.items():
            node = {key: seen.get(key) for key in SHOWN}
            node |= {"state": self.state_of(node_id), "cut": self.is_cut(node_id), "reaches": reach[node_id]}
            view.show(f"node:{node_id}", node)
        view.show("held", self._held_messages())
        view.show("leader", self.leader)
        view.show("pace", self.pace)
        view.show("health", health_of(len(self.seen), len(self.up), max(reach.values()), self.leader))

    def _held_messages(self) -> list[list[Any]]:
        """Return [id, kind, from, to, first entry, last entry, arrival time] for each message in flight."""
        held = []
        for node_id, seen in self.seen.items():
            for number, kind, peer, *rest in seen.get("held", ()):
                # A message from a node that was killed, cut off or deposed never arrives.
                role = "candidate" if kind in VOTES else "leader"
                if seen["role"] == role and self.state_of(node_id) == "up" and self.can_reach(node_id, peer):
                    ends = [peer, node_id] if kind in ("stored", *VOTES) else [node_id, peer]
                    held.append([f"{seen['pid']}.{number}", kind, *ends, *rest])
        return held

    # The state

    def state_of(self, node_id: str) -> str:
        node = self.cluster[node_id]
        if not node.is_running:
            return "killed"
        if clock.monotonic() > self._heard_at[node_id] + SILENT:
            return "starting"
        return "up"

    @property
    def up(self) -> list[str]:
        return [node_id for node_id in self.seen if self.state_of(node_id) == "up"]

    @property
    def leader(self) -> str:
        """The leader of the newest term among the nodes that are up, or "" if there is none."""
        leaders = [(self.seen[each]["term"], each) for each in self.up if self.seen[each].get("role") == "leader"]
        return max(leaders)[1] if leaders else ""

    @property
    def committed(self) -> int:
        return max(seen.get("committed", 0) for seen in self.seen.values())

    def behind(self, node_id: str) -> int:
        return self.committed - int(self.seen[node_id].get("applied", 0))

    async def some_leader(self) -> str:
        """Wait until there is a leader, and return its ID."""
        return str(await self.until(lambda: self.leader))

    async def until(self, reached: Callable[[], Any]) -> Any:
        while not (found := reached()):
            await asyncio.sleep(POLL_INTERVAL)
        return found
