"""Peer address resolution: tracks where members were found, and detects a member that is running twice.

An address is only a hint. The handshake proves which node is listening there, and the log says which data directory
(incarnation) counts. A node first tries the peer's address from the log, then the one that the peer announced, then the
one in this host's settings, and last the one that another member reports (address_lookup.py). If the peer has moved,
the next leader records the peer's new address in the log.

Each node process has a unique name (`run`). If a host is cloned, two processes act as one node and could vote twice. So
before a node accepts a connection from a peer, the node probes that member's address. The node accepts the process that
responds there, and accepts a different one only if nothing responds.
"""

import asyncio
import logging
import os
import secrets
import socket
import threading
from collections.abc import Callable
from typing import Final

from raftlog.conf import Settings
from raftlog.exceptions.transport import HandshakeRefused, TransportError
from raftlog.raft.consensus.configuration import Configuration
from raftlog.raft.transport.close_codes import RUNS_TWICE, TIMEOUT
from raftlog.raft.transport.handshake import RemoteHello
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.transport")

REMEMBERED: Final = 30.0  # seconds after its last connection until a duplicate process is assumed to have exited
PROBE_TIMEOUT: Final = 1.5  # seconds that a connecting peer waits while this node probes that peer's address
MAX_RUNS: Final = 16  # processes remembered per member


def name_of_run() -> str:
    """Return a globally unique name for this node process."""
    return f"process {os.getpid()} on {socket.gethostname()[:100]} ({secrets.token_hex(4)})"


class PeerAddresses:
    """Gives the peer threads addresses to try, and records what they find. Thread-safe; one per node.

    Args:
        settings: This node's settings.
        configuration: Returns the configuration in effect.
        note_address: RaftServer.note_address(), which takes the monitor's lock itself.
        reconnect: Reconnects to a peer immediately. The function may wait for the monitor.
    """

    def __init__(
        self,
        settings: Settings,
        configuration: Callable[[], Configuration],
        note_address: Callable[[str, str], None],
        reconnect: Callable[[str], None],
    ) -> None:
        self._own_id = settings.node_id
        self._own_address = settings.address
        self._members = settings.members
        self._configuration = configuration
        self._note_address = note_address
        self._reconnect = reconnect
        # Protects the fields below; reading a single item needs no lock. No callback is called while the lock is held.
        self._lock = threading.Lock()
        # Member -> the member's announced address, and the address where the member was last found.
        self._named: dict[str, str] = {}
        self._found: dict[str, str] = {}
        # Member -> the address at which another member has found it.
        self._reported: dict[str, str] = {}
        # Member -> connection attempts since it last authenticated.
        self._attempts: dict[str, int] = {}
        # Member -> process -> the times of that process's first and last connection, in the order the processes were
        # first seen.
        self._runs: dict[str, dict[str, tuple[float, float]]] = {}
        # Member -> the process that responds at the member's address ("" for none), and when this node probed that
        # address. Absent if this node has not probed since its last connection to the member closed.
        self._answering: dict[str, tuple[str, float]] = {}
        # Member -> its processes that were alive at the same time, and when that was last noticed.
        self._copied: dict[str, tuple[list[str], float]] = {}

    # Locating a peer

    def of(self, peer: str) -> str:
        """Return where the peer was last found, or else the first hint. Raises TransportError if there is none."""
        return self._found.get(peer) or self._hints(peer)[0]

    def next(self, peer: str) -> str:
        """Return the address at which to try the peer now.

        Until the peer is found, each call gives the next hint. Raises TransportError.
        """
        hints = self._hints(peer)
        with self._lock:
            attempt = self._attempts.get(peer, 0)
            self._attempts[peer] = attempt + 1
            if attempt >= len(hints):
                self._answering[peer] = "", clock.monotonic()
        return hints[attempt % len(hints)]

    def _hints(self, peer: str) -> list[str]:
        server = self._configuration().find(peer)
        hints = [
            server.address if server is not None else "",
            self._named.get(peer, ""),
            self._members.get(peer, ""),
            self._reported.get(peer, ""),
        ]
        if not any(hints):
            raise TransportError(f"no address is known for {peer}: add it to RAFTLOG['MEMBERS']")
        return list(dict.fromkeys(filter(None, hints)))

    def answers(self, remote: RemoteHello) -> None:
        """Record that this process responded at a peer's address and authenticated as that peer."""
        with self._lock:
            self._attempts[remote.node_id] = 0
            self._answering[remote.node_id] = remote.run, clock.monotonic()

    def lost(self, peer: str) -> None:
        """Record that this node's connection to a peer has ended."""
        with self._lock:
            self._answering.pop(peer, None)

    def forget(self, peer: str) -> None:
        """Drop what is known about a former temporary learner."""
        with self._lock:
            for table in (self._found, self._attempts, self._runs, self._answering, self._copied):
                table.pop(peer, None)

    # For the lookup through other members (address_lookup.py)

    def connected(self) -> dict[str, str]:
        """Return the address of each permanent member to which this node is connected."""
        members = self._configuration().servers
        with self._lock:
            answering = {peer for peer, (run, _) in self._answering.items() if run and peer in members}
            return {peer: address for peer, address in self._found.items() if peer in answering}

    def unreachable(self) -> set[str]:
        """Return the members that have responded at none of their known addresses."""
        members = self._configuration().servers
        with self._lock:
            return {peer for peer, (run, _) in self._answering.items() if not run and peer in members}

    def add_reported(self, peer: str, address: str) -> None:
        """Record the address at which another member is connected to this peer."""
        with self._lock:
            self._reported[peer] = address

    # Hellos

    def found(self, remote: RemoteHello) -> None:
        """Record that this node has connected to a peer, and at which address."""
        with self._lock:
            self._found[remote.node_id] = remote.found_at
        self._meet(remote)
        if self._is_member(remote) and remote.found_at == remote.address:
            self._note(remote.node_id, remote.address)

    def was_found(self, remote: RemoteHello) -> None:
        """Record that a peer has connected to this node, and which address the peer gave as its own."""
        if self._is_member(remote):
            with self._lock:
                self._named[remote.node_id] = remote.address
            if remote.found_at == self._own_address:
                self._note(self._own_id, self._own_address)

    def _note(self, node_id: str, address: str) -> None:
        server = self._configuration().servers.get(node_id)
        if server is not None and server.address != address:
            self._note_address(node_id, address)

    def _is_member(self, remote: RemoteHello) -> bool:
        server = self._configuration().servers.get(remote.node_id)
        return server is not None and server.incarnation == remote.incarnation

    def found_at(self, node_id: str) -> str:
        """Return the address at which a member was last found, or "" if there is none."""
        return self._found.get(node_id, "")

    # Two processes of one node

    async def admit(self, remote: RemoteHello) -> None:
        """Return once a probe shows that no other process responds at the connecting peer's address.

        Runs on the event loop. Raises HandshakeRefused if another process does, or if the probe times out.
        """
        self._meet(remote)
        if not self._is_member(remote):
            return
        node_id, began = remote.node_id, clock.monotonic()
        if self._must_probe(remote):
            await asyncio.to_thread(self._reconnect, node_id)
        while (answering := self._answering.get(node_id)) is None:
            if clock.monotonic() > began + PROBE_TIMEOUT:
                raise HandshakeRefused(
                    TIMEOUT, f"probing the address of {node_id} took over {PROBE_TIMEOUT} s; try again"
                )
            await asyncio.sleep(0.005)
        run, _ = answering
        if run not in ("", remote.run):
            raise HandshakeRefused(RUNS_TWICE, f"{node_id} is running twice: stop the copy; the member is {run}")

    def _must_probe(self, remote: RemoteHello) -> bool:
        """Return whether to probe the member's address again, because it may have restarted since the last probe."""
        with self._lock:
            run, probed_at = self._answering.get(remote.node_id, (None, 0.0))
            if run in ("", remote.run):
                return False
            first_met, _ = self._runs[remote.node_id][remote.run]
            if run is None or probed_at < first_met:
                self._answering.pop(remote.node_id, None)
                return True
            return False

    def _meet(self, remote: RemoteHello) -> None:
        """Record a connection with a peer's process, and log an error if that shows the member to be running twice.

        If an earlier process reconnects after a later one, both are alive.
        """
        node_id, now = remote.node_id, clock.monotonic()
        with self._lock:
            met = self._runs.setdefault(node_id, {})
            first, _ = met.get(remote.run, (now, now))
            met[remote.run] = (first, now)
            answering, _ = self._answering.get(node_id, ("", 0.0))
            others = [
                run
                for run, (_, last) in met.items()
                if run != remote.run and last > first and (last > now - REMEMBERED or run == answering)
            ]
            for run in list(met)[:-MAX_RUNS]:
                del met[run]
            is_news = bool(others) and node_id not in self._copied
            if others:
                self._copied[node_id] = ([*others, remote.run], now)
        if is_news:
            runs = " and ".join([*others, remote.run])
            logger.error(
                "%s: %s is running twice, as %s: its host or data directory was copied. Stop the copy.",
                self._own_id,
                node_id,
                runs,
                extra=log_fields("runs_twice", node=self._own_id, peer=node_id, reason=runs),
            )

    def runs_of(self, node_id: str) -> list[str]:
        """Return the processes of a member that is running twice, or [] if it is not."""
        runs, seen_at = self._copied.get(node_id, ([], 0.0))
        return runs if clock.monotonic() < seen_at + REMEMBERED else []
