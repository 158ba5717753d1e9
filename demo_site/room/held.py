"""Slow motion: a connection between two nodes that holds back what is new in its messages, as a slow network would.

New are entries, the news that they are on a disk, the news that they are committed, and votes. Other messages pass at
once. They say that their sender is still there, so no node takes another one for dead. Raft bears it that messages are
late, change their order, or get lost.

No thread sends the held messages. The next message that passes takes along what is due, ten times a second.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from raftlog.consensus.entries import EntryBatch
from raftlog.consensus.messages import AppendEntries, AppendEntriesResponse, RequestVoteResponse
from raftlog.runtime import clock
from raftlog.runtime.ports import PeerMessage
from raftlog.transport.peer_channel import WebSocketPeerChannel

PIECE: Final = 100  # entries of one message in slow motion
PIECE_INTERVAL: Final = 0.1  # seconds between two pieces of a longer one
WAITS: Final = float("inf")
UNKNOWN: Final = -1
VOTES: Final = ("vote", "no")  # they need no step: a candidate waits only so long


class Pace:
    """How long the messages of this process are held. Its fields change at any time."""

    seconds = 0.0  # that a message is on its way; 0: none is held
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
        """The connection or the term is new, or the peer lacks something: what was on its way is lost."""
        self.held: tuple[Held, ...] = ()
        self._term = 0
        self._has_voted = False
        # The highest indices that the other side has or is about to get. UNKNOWN: the next message says so.
        self._entries = 0
        self._stored = self._told = self._will_tell = UNKNOWN

    def pass_on(self, messages: Sequence[PeerMessage]) -> list[PeerMessage]:
        """The messages that may go on now: those that are due, and those with nothing new."""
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
        """This message goes on."""
        if type(message) is AppendEntries:
            self._told = max(self._told, message.leader_commit)
            self._entries = max(self._entries, message.entries.last_index if message.entries.payloads else 0)
        elif type(message) is AppendEntriesResponse and message.success:
            self._stored = max(self._stored, message.match_index)

    def _without_news(self, message: Any, now: float) -> Iterator[PeerMessage]:
        """Hold back what is new in `message`, and give the rest."""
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
            if not self._has_voted:  # a candidate asks again and again
                self._has_voted = True
                self._hold("vote" if message.vote_granted else "no", message, 0, 0, now)
            return
        yield message

    def _hold_entries(self, message: AppendEntries, now: float) -> None:
        """A leader without an answer sends its entries again. Only those count that are not on their way yet."""
        first, last = max(message.entries.first_index, self._entries + 1), message.entries.last_index
        for number, start in enumerate(range(first, last + 1, PIECE)):
            end = min(last, start + PIECE - 1)
            self._hold("entries", part(message, start, end), start, end, now + number * PIECE_INTERVAL)
        self._entries = max(self._entries, last)

    def _hold(self, kind: str, message: Any, first: int, last: int, now: float) -> None:
        due = WAITS if Pace.by_steps and kind not in VOTES else now + Pace.seconds
        self.held += (Held(next(self.numbers), kind, message, first, last, due),)


def part(message: AppendEntries, first: int, last: int) -> AppendEntries:
    """The same message with the entries `first` to `last` only."""
    entries: EntryBatch = message.entries
    before = message.prev_log_term if first == entries.first_index else entries.term_at(first - 1)
    return replace(message, prev_log_index=first - 1, prev_log_term=before, entries=entries.slice(first, last))


class HeldChannel(WebSocketPeerChannel):
    """The connection by which a node asks a peer, with a gate for the questions and one for the answers."""

    # All of this process.
    channels: list[HeldChannel] = []

    def __init__(self, peer_id: str, *arguments: Any, **options: Any) -> None:
        self.peer_id = peer_id
        self.questions, self.answers = Gate(), Gate()
        # Set by the thread that reads, for the one that sends: the peer lacks entries that were sent.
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
