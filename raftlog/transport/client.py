"""The client of a node, for application processes and for tools (runtime.ports.Proposer).

All threads of the process share one WebSocket. A thread whose proposal is alone sends it itself, because waking another
thread is slow. While several proposals are under way, a sender thread puts all that wait into one frame. A reader
thread hands the outcomes to the callers.

When the connection is lost, the reader connects again, and sends once more every proposal without an outcome. Repeats
are safe, because each entry carries its session and sequence (rule: applied once). A client with nothing outstanding
stays disconnected until the next call.

After a fork, the child starts with nothing outstanding, and makes a connection and threads of its own.
"""

from __future__ import annotations

import itertools
import logging
import math
import os
import random
import ssl
import threading
import weakref
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future
from typing import Any, Final, NamedTuple

import msgspec

from raftlog.consensus.entries import KEY
from raftlog.exceptions import FrameRefused, NodeUnavailable, Overloaded, PayloadTooLarge, TransportError
from raftlog.log_fields import log_fields
from raftlog.runtime import clock, forks
from raftlog.runtime.backoff import Backoff
from raftlog.runtime.ports import NOT_PROPOSED, REFUSED, UNKNOWN, Done, Outcome, not_proposed
from raftlog.transport.client_messages import (
    CLIENT_CODEC,
    Answer,
    ClientMessage,
    Outcomes,
    Propose,
    Request,
    RequestFailed,
)
from raftlog.transport.close_codes import BAD_FRAME
from raftlog.transport.connection import ClientTls, Connection
from raftlog.transport.frames import MAX_MESSAGE_BYTES
from raftlog.transport.handshake import CLIENT, ClientHandshake, Identity

logger = logging.getLogger("raftlog.transport")

CONNECT_TIMEOUT: Final = 2.0  # seconds
FIRST_BACKOFF: Final = 0.02  # seconds between two attempts to reach the node again
MAX_BACKOFF: Final = 0.5
LOOK_INTERVAL: Final = 0.25  # seconds between two looks for proposals and questions whose time is over
# The node answers in time. Where it does not (it is stopped, for example), the client gives up this many seconds later.
GRACE: Final = 1.0

# The answer to a question that the node did not answer itself.
LOST: Final = Answer(0, b"", "NodeUnavailable", "the connection to the node was lost, or it gave no answer. Try again")
CLOSED: Final = "this client was closed: make a new one"


class Proposal(msgspec.Struct):
    """A Propose that lacks some of its outcomes. The client's lock protects it."""

    payloads: dict[bytes, bytes]  # those without an outcome, by payload[KEY]
    deadline: float
    done: Done
    sent: bool = False  # whether the node may have it
    # An earlier copy was sent over a connection that was lost, and may be in the log. So "not proposed" and "refused"
    # are about the newer copy only, and the outcome of the proposal is unknown.
    in_doubt: bool = False


class Question(NamedTuple):
    """A Request without its answer. It is not repeated over the next connection.

    `done` is called once, from any thread: with the answer, or with LOST at the end of the connection or at `deadline`.
    """

    done: Callable[[Answer], None]
    deadline: float = math.inf


class NodeClient:
    """One connection to one node, for all threads of a process. Thread-safe.

    Args:
        target: "unix:/path", a path, "ws://host:port" or "wss://host:port" of the node.
        secret_keys, cluster: as the node has them.
        max_waiting: the most proposals of this process without an outcome. One more raises Overloaded.
    """

    def __init__(
        self,
        target: str,
        secret_keys: Sequence[bytes],
        cluster: str,
        *,
        client_tls: ClientTls = ssl.create_default_context,
        connect_timeout: float = CONNECT_TIMEOUT,
        max_message_bytes: int = MAX_MESSAGE_BYTES,
        max_waiting: int = 65_536,
    ) -> None:
        forks.notice()  # or a later call would reset this client, too
        self.target = target
        self._secret_keys = list(secret_keys)
        self._cluster = cluster
        self._client_tls = client_tls
        self._connect_timeout = connect_timeout
        self._max_message_bytes = max_message_bytes
        self._max_waiting = max_waiting
        self._closed = False  # close() sets it for good, under `_lock`
        self._start_over()
        _clients.add(self)

    def _start_over(self) -> None:
        """Called at the start, and in a forked child."""
        self._identity = Identity(f"client-{os.getpid()}", self._cluster, self._secret_keys)
        self._ids = itertools.count(1)  # next() is atomic
        # Held for each change of the fields below. No thread holds it during I/O or a callback.
        self._lock = threading.Lock()
        # A caller's thread holds it while it connects, and takes it before `_lock`. The reader needs none.
        self._connecting = threading.Lock()
        # None: there is no connection. If there is a reader then, it is connecting again. A connection has a reader.
        self._connection: Connection[ClientMessage] | None = None
        self._reader: threading.Thread | None = None
        self._sender: threading.Thread | None = None  # of the newest connection
        self._outgoing: list[ClientMessage] = []  # not sent yet, in order
        self._something_to_send = threading.Condition(self._lock)
        # True while a thread sends; no other one does then.
        self._sending = False
        # Request id -> the proposal or question that waits for the node.
        self._proposals: dict[int, Proposal] = {}
        self._questions: dict[int, Question] = {}
        self._waiting = 0  # payloads without an outcome

    # Public

    def propose(self, payloads: list[bytes], timeout: float, done: Done) -> None:
        """See ports.Proposer. Raises NodeUnavailable, Overloaded, PayloadTooLarge: nothing was sent."""
        size = sum(map(len, payloads)) + 8 * len(payloads) + 64
        if size > self._max_message_bytes:
            raise PayloadTooLarge(
                f"{size} bytes proposed at once, the limit is {self._max_message_bytes}: propose less at once"
            )
        proposal = Proposal({payload[KEY]: payload for payload in payloads}, clock.monotonic() + timeout, done)
        self._submit(Propose(next(self._ids), timeout, payloads), proposal)

    def may_block(self) -> bool:
        """Whether a call would first connect, or wait for a thread that does: for up to `connect_timeout`."""
        return self._connection is None

    def request(self, name: str, arguments: dict[str, Any] | None = None, timeout: float = 5.0) -> Any:
        """Ask the node something by name. Raises NodeUnavailable, RequestFailed."""
        answered: Future[Answer] = Future()
        request_id = next(self._ids)
        self._submit(Request(request_id, name, arguments or {}), Question(answered.set_result))
        try:
            answer = answered.result(timeout)
        except TimeoutError:
            with self._lock:
                self._questions.pop(request_id, None)
            raise NodeUnavailable(
                f"{self.target} gave no answer to {name!r} within {timeout:g} s. See that node's log, and try again"
            ) from None
        if answer.error == "NodeUnavailable":
            raise NodeUnavailable(answer.text)
        if answer.error:
            raise RequestFailed(name, answer.error, answer.text)
        return msgspec.msgpack.decode(answer.result)

    def is_being_applied(self, key: bytes, timeout: float) -> bool:
        """See ports.Proposer."""
        with self._lock:
            proposal = next((each for each in self._proposals.values() if key in each.payloads), None)
            if proposal is None or self._connection is None:
                return False
            proposal.deadline = max(proposal.deadline, clock.monotonic() + timeout + GRACE)
        try:
            return bool(self.request("is_being_applied", {"key": key}, timeout))
        except (NodeUnavailable, RequestFailed):
            return False

    def read(self, timeout: float, done: Callable[[int, str], None]) -> None:
        """See ports.Proposer. Raises NodeUnavailable."""

        def answered(answer: Answer) -> None:
            if answer.error:
                done(0, answer.text)
                return
            found = msgspec.msgpack.decode(answer.result)
            done(found["index"], found["reason"])

        question = Question(answered, clock.monotonic() + timeout + GRACE)
        self._submit(Request(next(self._ids), "read_index", {"timeout": timeout}), question)

    def tell(self, name: str, arguments: dict[str, Any]) -> None:
        """Send a request without waiting for its answer. Without a connection it is dropped."""
        with self._lock:
            if self._connection is None or self._closed:
                return
            sends_itself = self._enqueue(Request(next(self._ids), name, arguments))
        if sends_itself:
            self._send_waiting()

    def take_write_lock(self, key: bytes, *, is_schema_lock: bool, timeout: float) -> bool:
        """See ports.Proposer. Raises RequestFailed too."""
        arguments = {"key": key, "schema_lock": is_schema_lock, "timeout": timeout}
        return bool(self.request("take_write_lock", arguments, timeout + GRACE))

    def renew_write_lock(self, key: bytes, *, is_schema_lock: bool) -> None:
        self.tell("renew_write_lock", {"key": key, "schema_lock": is_schema_lock})

    def release_write_lock(self, key: bytes) -> None:
        self.tell("release_write_lock", {"key": key})

    def status(self) -> dict[str, Any]:
        status: dict[str, Any] = self.request("status")
        return status

    def close(self) -> None:
        """End the connection. Later calls raise NodeUnavailable.

        Outstanding proposals and questions end as if the node had gone away.
        """
        with self._lock:
            self._closed = True
            connection, threads = self._connection, (self._reader, self._sender)
            self._something_to_send.notify_all()
        if connection is not None:
            connection.close()
        for thread in threads:
            if thread is not None and thread is not threading.current_thread():
                thread.join(self._connect_timeout + 1.0)

    # Sending

    def _submit(self, message: ClientMessage, caller: Proposal | Question) -> None:
        """Send `message`, now or over the connection that the reader is making. Raises NodeUnavailable, Overloaded."""
        while True:
            if self._connection is None or self._closed:
                self._connect()
            with self._lock:
                if self._reader is None:
                    continue  # the connection was lost meanwhile, with nothing outstanding
                if isinstance(caller, Question):
                    self._questions[message.request_id] = caller
                elif self._waiting + len(caller.payloads) > self._max_waiting:
                    text = f"{self._waiting} proposals of this process wait, the limit is {self._max_waiting}"
                    raise Overloaded(f"{text}: try again later")
                else:
                    self._proposals[message.request_id] = caller
                    self._waiting += len(caller.payloads)
                sends_itself = self._enqueue(message)
            if sends_itself:
                self._send_waiting()
            return

    def _enqueue(self, message: ClientMessage) -> bool:
        """Lock: held. True: the caller must call _send_waiting()."""
        self._outgoing.append(message)
        if self._connection is None or self._sending:
            return False  # the thread that connects or sends takes the message along
        if len(self._proposals) + len(self._questions) > 1 or threading.current_thread() is self._reader:
            self._something_to_send.notify()
            return False
        self._sending = True
        return True

    def _send_waiting(self) -> None:
        """Send until nothing waits. Only the thread that set `_sending` calls this."""
        while True:
            with self._lock:
                connection = self._connection
                if not self._outgoing or connection is None:
                    self._sending = False
                    return
                messages, self._outgoing = self._outgoing, []
                for message in messages:
                    if (proposal := self._proposals.get(message.request_id)) is not None:
                        proposal.sent = True
            try:
                connection.send(messages)
            except BaseException as error:  # a signal's handler may raise too, after a part of a frame has left
                connection.close()  # the reader notices, and connects again
                with self._lock:
                    self._sending = False
                if isinstance(error, OSError | TransportError):
                    return
                raise

    def _sender_main(self, connection: Connection[ClientMessage]) -> None:
        """Body of the sender thread. Each connection has one."""
        while True:
            with self._lock:
                while self._connection is connection and (self._sending or not self._outgoing) and not self._closed:
                    self._something_to_send.wait()
                if self._connection is not connection or self._closed:
                    return
                self._sending = True
            self._send_waiting()

    # Connecting

    def _connect(self) -> None:
        """Raises NodeUnavailable."""
        with self._connecting:
            with self._lock:
                if self._closed:
                    raise NodeUnavailable(CLOSED)
                # A reader without a connection is connecting again, and sends what is proposed now.
                if self._reader is not None:
                    return
            try:
                connection = self._open()
            except (OSError, TransportError) as error:
                # cluster/diagnosis.py reads the end of this text, and adds the remedy for `raft status`.
                raise NodeUnavailable(f"the node at {self.target} cannot be reached: {error}") from error
            with self._lock:
                if self._closed:
                    connection.release()
                    raise NodeUnavailable(CLOSED)
                self._reader = threading.Thread(target=self._reader_main, name="raftlog-client-reader", daemon=True)
                self._use(connection)
                self._reader.start()

    def _open(self) -> Connection[ClientMessage]:
        handshake = ClientHandshake(self._identity, CLIENT, CLIENT_CODEC, max_message_bytes=self._max_message_bytes)
        connection = Connection(self.target, handshake, self._client_tls)
        connection.open(self._connect_timeout)
        return connection

    def _use(self, connection: Connection[ClientMessage]) -> None:
        """Lock: held."""
        self._connection = connection
        self._sender = threading.Thread(
            target=self._sender_main, args=(connection,), name="raftlog-client-sender", daemon=True
        )
        self._sender.start()

    # Receiving

    def _reader_main(self) -> None:
        """Body of the reader thread: from the first connection until one is lost with no proposal outstanding."""
        backoff = Backoff(FIRST_BACKOFF, MAX_BACKOFF, random.Random().random)
        pid = os.getpid()
        while True:
            connection = self._connection
            if connection is not None:
                self._receive(connection)
                if os.getpid() != pid:  # unlike a thread, a greenlet continues in a forked child
                    return
                backoff.reset()
                self._lose_connection()
            self._expire()
            if self._has_ended():
                return
            clock.sleep(backoff.next())
            try:
                connection = self._open()
            except (OSError, TransportError):
                continue
            self._resend(connection)

    def _receive(self, connection: Connection[ClientMessage]) -> None:
        """Hand on what comes in, until the connection ends."""
        next_look = 0.0
        try:
            while not self._closed:
                for message in connection.receive():
                    self._dispatch(message)
                now = clock.monotonic()
                if now >= next_look:
                    self._expire()
                    next_look = now + LOOK_INTERVAL
        except (OSError, TransportError) as error:
            logger.debug("the connection to %s has ended: %s", self.target, error)
        finally:
            connection.release()

    def _dispatch(self, message: ClientMessage) -> None:
        if type(message) is Outcomes:
            with self._lock:
                proposal = self._proposals.get(message.request_id)
                if proposal is None:
                    return
                outcomes = [each for each in message.outcomes if proposal.payloads.pop(each.key, None) is not None]
                self._waiting -= len(outcomes)
                if not proposal.payloads:
                    del self._proposals[message.request_id]
            if proposal.in_doubt:  # only this thread changes that
                not_done = NOT_PROPOSED, REFUSED
                outcomes = [Outcome(o.key, UNKNOWN, 0, o.result) if o.status in not_done else o for o in outcomes]
            if outcomes:
                _call(proposal.done, outcomes)
        elif type(message) is Answer:
            with self._lock:
                question = self._questions.pop(message.request_id, None)
            if question is not None:
                _call(question.done, message)
        else:
            raise FrameRefused(f"{type(message).__name__} is not for a node to send", BAD_FRAME)

    def _lose_connection(self) -> None:
        """The questions end here. The proposals go over the next connection."""
        with self._lock:
            self._connection = None
            self._something_to_send.notify_all()
            questions, self._questions = self._questions, {}
        self._end((), questions.values())

    def _resend(self, connection: Connection[ClientMessage]) -> None:
        """Send every proposal without an outcome, in the order in which they were made."""
        now = clock.monotonic()
        with self._lock:
            for proposal in self._proposals.values():
                proposal.in_doubt |= proposal.sent
            requests = [message for message in self._outgoing if type(message) is Request]
            self._outgoing = [
                Propose(request_id, max(proposal.deadline - now, 0.0), list(proposal.payloads.values()))
                for request_id, proposal in self._proposals.items()
            ]
            self._outgoing += requests
            self._sending = False
            self._use(connection)
            self._something_to_send.notify()

    # Ends

    def _expire(self) -> None:
        """End the proposals and questions whose time is over, and which the node has not answered."""
        now = clock.monotonic()
        with self._lock:
            limit = now - (GRACE if self._connection is not None else 0.0)
            late = {request_id for request_id, proposal in self._proposals.items() if proposal.deadline <= limit}
            proposals = [self._proposals.pop(request_id) for request_id in late]
            self._waiting -= sum(len(proposal.payloads) for proposal in proposals)
            self._outgoing = [message for message in self._outgoing if message.request_id not in late]
            overdue = [request_id for request_id, question in self._questions.items() if question.deadline <= now]
            questions = [self._questions.pop(request_id) for request_id in overdue]
        self._end(proposals, questions)

    def _has_ended(self) -> bool:
        """Whether the reader ends, because no proposal is outstanding. A later call makes a new reader."""
        with self._lock:
            if self._proposals and not self._closed:
                return False
            self._reader = None
            proposals, self._proposals = self._proposals, {}
            questions, self._questions = self._questions, {}
            self._outgoing = []
            self._waiting = 0
        self._end(proposals.values(), questions.values())
        return True

    def _end(self, proposals: Iterable[Proposal], questions: Iterable[Question]) -> None:
        """Answer their callers in the node's place. Lock: must not be held."""
        for question in questions:
            _call(question.done, LOST)
        for proposal in proposals:
            if proposal.sent:
                outcomes = [Outcome(key, UNKNOWN, 0, b"") for key in proposal.payloads]
            else:
                text = f"the node at {self.target} cannot be reached. See `manage.py raft status`"
                outcomes = [not_proposed(key, NodeUnavailable, text) for key in proposal.payloads]
            _call(proposal.done, outcomes)


def _call(done: Callable[[Any], None], argument: Any) -> None:
    try:
        done(argument)
    except Exception:  # one caller's mistake must not cost the others their answers
        logger.exception(
            "a callback failed. This is a bug in raftlog: report it with the traceback",
            extra=log_fields("callback_failed"),
        )


_clients: weakref.WeakSet[NodeClient] = weakref.WeakSet()  # all of this process; each adds itself


def _after_fork_in_child() -> None:
    """A connection belongs to the parent, and the parent's threads do not exist here."""
    for client in list(_clients):
        if client._connection is not None:
            client._connection.abandon()
        client._start_over()


forks.in_child(_after_fork_in_child)
