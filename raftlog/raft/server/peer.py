"""The outgoing connection to one peer, with a thread that connects and reads responses.

Messages are sent by whichever thread is leaving the monitor, because waking another thread would cost more than sending
the frame. One thread sends at a time, and checks for more afterwards. Sending moves to a new thread only if the send
would block, because the socket buffer is full or entries must be read from disk.
"""

import logging
import socket
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

from raftlog.exceptions.storage import LogCompacted, LogTruncated
from raftlog.exceptions.transport import TransportError
from raftlog.raft.consensus.log import FetchEntries
from raftlog.raft.consensus.messages import AppendEntries
from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.raft.server.deferred import DeferredCalls, run
from raftlog.raft.server.ports import PeerChannel, PeerMessage
from raftlog.raft.server.threads import SetStatus, StartThread
from raftlog.utils.backoff import Backoff
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.transport")

MAX_MESSAGES: Final = 16  # handed to the channel at once
FIRST_BACKOFF: Final = 0.02  # seconds between two attempts to connect
MAX_BACKOFF: Final = 1.0


class Peer:
    """`main` is the body of the connection's thread. The monitor protects the fields that other threads change."""

    def __init__(
        self,
        state: ConsensusState,
        peer: str,
        channel: PeerChannel,
        jitter: Callable[[], float],
        start_thread: StartThread,
    ) -> None:
        self.peer = peer
        # Changes: _connect(), _lose(). Any thread may read both.
        self.connected = False
        self.last_error = ""  # why the last attempt or connection ended. "": connected, or not tried yet
        # The connection errors that have already been logged. Each of the peer's addresses may have its own.
        self._logged: set[str] = set()
        self._state = state
        self._channel = channel
        self._start_thread = start_thread
        self._backoff = Backoff(FIRST_BACKOFF, MAX_BACKOFF, jitter)
        # When the next attempt to connect is due. Changes: _back_off(); retry_now().
        self._retry_at = 0.0
        self._retry = state.monitor.condition()
        # The messages being sent and the entries to read from disk afterwards, or None if no thread is sending.
        # Changes: take() inside the monitor, _take_more() outside. Invariant: no other thread sends meanwhile.
        self._due: tuple[list[PeerMessage], FetchEntries | None] | None = None
        # Whether the core may have more messages than the ones that were taken last. take() sets this, _collect()
        # clears it.
        self._has_more = False

    @property
    def is_silent(self) -> bool:
        return self._channel.is_silent

    # Any thread: sending

    def take(self, now: float) -> DeferredCalls:
        """Return the call that sends everything due to this peer, to run outside the monitor. Monitor: held."""
        # This sets `_has_more` and then reads `_due`, while _take_more() clears `_due` and then reads `_has_more`. At
        # least one of the two threads therefore sees that there is more to send.
        self._has_more = True
        if self._due is not None or not self.connected:
            return []
        messages, fetch = self._collect(now)
        self._due = (messages, fetch) if messages or fetch else None
        return [(self._send,)] if self._due else []

    def _collect(self, now: float) -> tuple[list[PeerMessage], FetchEntries | None]:
        """Return the messages that are due to this peer, and any entries that must first be read from disk.

        Monitor: held.
        """
        state = self._state
        messages: list[PeerMessage] = []
        while len(messages) < MAX_MESSAGES:
            message = state.raft.next_message(self.peer, now)
            if isinstance(message, FetchEntries):
                return messages, message
            if message is None:
                self._has_more = False
                break
            messages.append(message)
            if type(message) is AppendEntries and message.entries.last_index == state.raft.log.last_index:
                self._has_more = False
                break
        if self.peer == state.raft.leader_id:
            # A claim must precede its proposal.
            messages += state.coordinator.take_requests(self.peer, now, with_proposal=bool(state.proposals.to_forward))
            if (forward := state.proposals.take_forward(self.peer, now)) is not None:
                messages.append(forward)
                self._has_more = True
        return messages, None

    def _take_more(self) -> bool:
        """Finish a send, and return whether this thread must send again. Monitor: takes it if there is more."""
        self._due = None
        if not self._has_more:
            return False
        with self._state.monitor:
            return bool(self.take(self._state.monitor.monotonic()))

    def _send(self) -> None:
        """Send what the socket accepts without blocking, and leave the rest to a new thread. Monitor: takes it."""
        while self._due is not None:
            messages, fetch = self._due
            try:
                rest = self._channel.start_sending(messages, self._urgent) if messages else None
            except OSError, TransportError:
                rest = None  # the connection's thread notices the end, and logs the end
            if rest is not None or fetch is not None:
                self._start_thread(f"sender-{self.peer}", partial(self._send_slowly, rest, fetch), self._channel.close)
                return
            if not self._take_more():
                return

    def _send_slowly(self, rest: Callable[[], None] | None, fetch: FetchEntries | None, set_status: SetStatus) -> None:
        """Send in a separate thread, which may wait for the peer or the disk. Monitor: takes it."""
        try:
            if rest is not None:
                set_status("sending")
                rest()
            if fetch is not None:
                set_status("reading entries from disk")
                if messages := self._fetch(fetch):
                    set_status("sending")
                    self._channel.send(messages, self._urgent)
        except OSError, TransportError:
            pass  # the connection's thread notices the end, and logs it
        if self._take_more():
            self._send()

    def _fetch(self, fetch: FetchEntries) -> list[PeerMessage]:
        state = self._state
        try:
            batch = state.log_store.read(fetch.first_index, fetch.last_index, fetch.max_bytes)
        except LogCompacted, LogTruncated:
            return []  # the core already knows, and will send this peer something else
        with state.monitor:
            message = state.raft.fetched(fetch, batch, state.monitor.monotonic())
        return [message] if message is not None else []

    def _urgent(self) -> list[PeerMessage]:
        """Return heartbeats and votes, which are sent between the chunks of a large message. Monitor: takes it."""
        state = self._state
        with state.monitor:
            message = state.raft.next_message(self.peer, state.monitor.monotonic(), urgent=True)
        return [message] if message is not None and not isinstance(message, FetchEntries) else []

    def next_deadline(self) -> float:
        """Return the time at which take() has something to send without further input. Monitor: held."""
        is_waiting = self.connected and self._due is None
        return self._state.raft.next_deadline(self.peer) if is_waiting else inf

    # The connection's thread

    def main(self, set_status: SetStatus) -> None:
        """Stay connected and read responses until the node stops or the peer is removed. Monitor: takes it."""
        while self._should_run():
            set_status("connecting")
            began_at = self._state.monitor.monotonic()
            if self._connect():
                self._lose(self._receive(set_status))
                if self._state.monitor.monotonic() - began_at > MAX_BACKOFF:
                    self._backoff.reset()
            self._back_off(set_status)
        self._channel.close()

    def _should_run(self) -> bool:
        return not self._state.stopping and self._state.peers.get(self.peer) is self

    def _connect(self) -> bool:
        """Try to connect, and return whether that succeeded."""
        state = self._state
        try:
            self._channel.connect()
        except (OSError, TransportError) as error:
            reason = f"{type(error).__name__}: {error}"
            if reason not in self._logged:
                self._logged.add(reason)
                self._log_failure(error, reason)
            self.last_error = reason
            return False
        with state.monitor:
            self.connected = True
            self.last_error = ""
            self._logged.clear()
            state.raft.peer_reset(self.peer)
            deferred = state.process_ready(state.monitor.monotonic(), wake=(self.peer,))
        logger.info(
            "%s is connected to %s",
            state.raft.node_id,
            self.peer,
            extra=log_fields("peer_connected", node=state.raft.node_id, peer=self.peer),
        )
        run(deferred)
        return True

    def _log_failure(self, error: Exception, reason: str) -> None:
        """Log a failure to connect, as a warning if the peer's name does not resolve.

        A peer that is down is routine, but a name that does not resolve can keep a new cluster from ever forming.
        """
        node_id = self._state.raft.node_id
        if isinstance(error, socket.gaierror):
            logger.warning(
                "%s cannot connect to %s: %s. Unless that host is just starting, check its address and your DNS. On "
                "Kubernetes, set publishNotReadyAddresses in the headless Service and podManagementPolicy: Parallel",
                node_id,
                self.peer,
                error.strerror,
                extra=log_fields("peer_unresolved", node=node_id, peer=self.peer, reason=reason),
            )
        else:
            fields = log_fields("peer_unreachable", node=node_id, peer=self.peer, reason=reason)
            logger.info("%s cannot connect to %s: %s", node_id, self.peer, reason, extra=fields)

    def _receive(self, set_status: SetStatus) -> str:
        """Dispatch responses until the connection ends, and return the reason. Monitor: takes it."""
        set_status("waiting for answers")
        while self._should_run():
            try:
                messages = self._channel.receive()
            except (OSError, TransportError) as error:
                return str(error)
            if messages:
                set_status("handling answers")
                self._state.handle_answers(self.peer, messages)
                set_status("waiting for answers")
        return "this node no longer needs it"

    def _lose(self, reason: str) -> None:
        state = self._state
        with state.monitor:
            self.connected = False
            self.last_error = reason
            now = state.monitor.monotonic()
            state.raft.peer_reset(self.peer)
            state.connection_lost(self.peer, now)
            state.raft.suspect_leader(self.peer, now)
            deferred = state.process_ready(now)
        logger.info(
            "%s lost its connection to %s: %s",
            state.raft.node_id,
            self.peer,
            reason,
            extra=log_fields("peer_lost", node=state.raft.node_id, peer=self.peer, reason=reason),
        )
        run(deferred)

    def _back_off(self, set_status: SetStatus) -> None:
        """Back off before the next attempt. Only retry_now() or stopping the thread ends the wait early."""
        state = self._state
        set_status("waiting to connect again")
        with state.monitor:
            self._retry_at = state.monitor.monotonic() + self._backoff.next()
            while self._should_run() and state.monitor.monotonic() < self._retry_at:
                self._retry.wait_until(self._retry_at)

    # Other threads

    def close(self) -> None:
        """End the threads because the node is stopping or the peer was removed. Monitor: takes it."""
        self._channel.close()
        with self._state.monitor:
            self._retry.notify()

    def retry_now(self) -> None:
        """End the backoff, because an inbound connection shows that the peer is reachable. Monitor: takes it."""
        with self._state.monitor:
            self._backoff.reset()
            self._retry_at = 0.0
            self._retry.notify()

    def reconnect(self) -> None:
        """Reconnect immediately, because another process may now be at the peer's address. Monitor: takes it."""
        if self.connected:
            self._channel.close()
        self.retry_now()
