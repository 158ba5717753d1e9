"""Slow motion: a connection between two nodes that delays new information, as a slow network would.

New information means entries, acknowledgements, commit index updates and votes. Other messages pass immediately and
serve as heartbeats, so no node thinks that another has failed. Raft tolerates late, reordered and lost messages.

There is no sender thread. Held messages that are due go out with the next message that passes, ten times a second.
"""

import itertools
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from raftlog.raft.consensus.entries import EntryBatch
from raftlog.raft.consensus.messages import AppendEntries, AppendEntriesResponse, RequestVoteResponse
from raftlog.raft.server.ports import PeerMessage
from raftlog.raft.transport.peer_channel import WebSocketPeerChannel
from raftlog.utils import clock

PIECE: Final = 100  # entries of one message in slow motion
PIECE_INTERVAL: Final = 0.1  # seconds between two pieces of a longer one
WAITS: Final = float("inf")
UNKNOWN: Final = -1
VOTES: Final = ("vote", "no")  # these never wait for a step, because the election would time out


class Pace:
    """How long this process delays messages. The fields may change at any time."""

    seconds = 0.0  # the delay of each message; 0 disables it
    by_steps = False  # whether a message leaves only once `step` changes
    step = 0


class Held(NamedTuple):
    """A message on its way."""

    number: int
    kind: str  # entries, stored, committed, vote or no
    message: Any
    first: int  # the entries that it is about
    last: int
    due: float  # when it arrives. WAITS: it has not left yet


class Gate:
    """One direction of a connection. One thread at a time calls pass_on(). Any thread may read `held`."""

    numbers = itertools.count(1)

    def __init__(self, now: Callable[[], float] = clock.monotonic) -> None:
        self._now = now
        self._step = Pace.step
        self.reset()

    def reset(self) -> None:
        """Drop all held messages, because the connection or term is new or the peer is missing entries."""
        self.held: tuple[Held, ...] = ()
        self._term = 0
        self._has_voted = False
        # The highest indices that the peer has or is about to receive. UNKNOWN until the next message.
        self._entries = 0
        self._stored = self._told = self._will_tell = UNKNOWN

    def pass_on(self, messages: Sequence[PeerMessage]) -> list[PeerMessage]:
        """Return the messages to deliver now: those that are due, and those with no new information."""
        now = self._now()
        if self._step != Pace.step:
            self._step = Pace.step
            self.held = tuple(each._replace(due=min(each.due, now + Pace.seconds)) for each in self.held)
        until = now if Pace.seconds else WAITS
        passing = [each.message for each in self.held if each.due <= until]
        self.held = tuple(each for each in self.held if each.due > until)
        for message in messages:
            if message.term > self._term:
                self.reset()
                self._term = message.term
            passing += self._without_news(message, now) if Pace.seconds else [message]
        for message in passing:
            self._note(message)
        return passing

    def _note(self, message: Any) -> None:
        """Record that this message is being delivered."""
        if type(message) is AppendEntries:
            self._told = max(self._told, message.leader_commit)
            self._entries = max(self._entries, message.entries.last_index if message.entries.payloads else 0)
        elif type(message) is AppendEntriesResponse and message.success:
            self._stored = max(self._stored, message.match_index)

    def _without_news(self, message: Any, now: float) -> Iterator[PeerMessage]:
        """Hold back the new information in `message` and yield the rest."""
        if type(message) is AppendEntries:
            told = max(self._told, self._will_tell)
            if message.entries.payloads:
                self._hold_entries(message, now)
                return
            if message.leader_commit > told != UNKNOWN:
                self._will_tell = message.leader_commit
                self._hold("committed", message, told + 1, message.leader_commit, now)
            if self._told != UNKNOWN:
                message = replace(message, leader_commit=min(message.leader_commit, self._told))
        elif type(message) is AppendEntriesResponse and message.success and message.match_index > self._stored:
            if self._stored != UNKNOWN:
                self._hold("stored", message, self._stored + 1, message.match_index, now)
                self._stored = message.match_index
                return
        elif type(message) is RequestVoteResponse and not message.pre_vote:
            if not self._has_voted:  # a candidate repeats its request
                self._has_voted = True
                self._hold("vote" if message.vote_granted else "no", message, 0, 0, now)
            return
        yield message

    def _hold_entries(self, message: AppendEntries, now: float) -> None:
        """Hold only the entries that are not yet in flight, because a leader resends unacknowledged entries."""
        first, last = max(message.entries.first_index, self._entries + 1), message.entries.last_index
        for number, start in enumerate(range(first, last + 1, PIECE)):
            end = min(last, start + PIECE - 1)
            self._hold("entries", part(message, start, end), start, end, now + number * PIECE_INTERVAL)
        self._entries = max(self._entries, last)

    def _hold(self, kind: str, message: Any, first: int, last: int, now: float) -> None:
        due = WAITS if Pace.by_steps and kind not in VOTES else now + Pace.seconds
        self.held += (Held(next(self.numbers), kind, message, first, last, due),)


def part(message: AppendEntries, first: int, last: int) -> AppendEntries:
    """Return a copy of the message that has only the entries from `first` to `last`."""
    entries: EntryBatch = message.entries
    before = message.prev_log_term if first == entries.first_index else entries.term_at(first - 1)
    return replace(message, prev_log_index=first - 1, prev_log_term=before, entries=entries.slice(first, last))


class HeldChannel(WebSocketPeerChannel):
    """A node's outgoing connection to a peer, with one gate for requests and one for responses."""

    # All channels of this process.
    channels: list[HeldChannel] = []

    def __init__(self, peer_id: str, *arguments: Any, **options: Any) -> None:
        self.peer_id = peer_id
        self.questions, self.answers = Gate(), Gate()
        # Set by the reading thread to tell the sending thread that the peer is missing entries.
        self._restart = False
        super().__init__(peer_id, *arguments, **options)
        self.channels.append(self)

    def connect(self) -> None:
        super().connect()
        self._restart = True
        self.answers.reset()

    def receive(self) -> Sequence[PeerMessage]:
        messages = super().receive()
        if any(type(message) is AppendEntriesResponse and not message.success for message in messages):
            self._restart = True
        return self.answers.pass_on(messages)

    def _passing(self, messages: Sequence[PeerMessage]) -> Sequence[PeerMessage]:
        if self._restart:
            self._restart = False
            self.questions.reset()
        return self.questions.pass_on(messages)

    def send(self, messages: Sequence[PeerMessage], urgent: Any = tuple) -> None:
        if passing := self._passing(messages):
            super().send(passing, urgent)

    def start_sending(self, messages: Sequence[PeerMessage], urgent: Any = tuple) -> Callable[[], None] | None:
        passing = self._passing(messages)
        return super().start_sending(passing, urgent) if passing else None
