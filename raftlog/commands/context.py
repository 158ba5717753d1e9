"""The first argument of a command: a source of time, randomness and IDs that is identical on every node."""

from __future__ import annotations

import datetime
import hashlib
import random
import uuid
from collections.abc import Callable
from typing import Any, Final

_EPOCH: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)


class CommandContext:
    """The log entry as its command sees it. In unit tests, create your own: `buy(CommandContext(index=7), item_id=3)`.

    Every value derives from the entry, so it is identical on every node and on every attempt. Not thread-safe.

    Attributes:
        index: The entry's position in the log. It is unique and increasing, so it makes a good primary key.
        term: The term of the leader that accepted the entry.
        log_time: Microseconds since the epoch, by the leader's clock. Only `raft time` can set it back.
        command: The name of the command.
    """

    __slots__ = ("_random", "command", "effects", "index", "log_time", "term")

    def __init__(self, *, index: int = 1, term: int = 1, log_time: int = 0, command: str = "") -> None:
        self.index = index
        self.term = term
        self.log_time = log_time
        self.command = command
        # The functions passed to on_leader(). Cleared if the command fails.
        self.effects: list[Callable[[], Any]] = []
        self._random: random.Random | None = None  # created on first use

    @property
    def now(self) -> datetime.datetime:
        """The time of the entry, as an aware datetime in UTC. Use it instead of `timezone.now()`."""
        return _EPOCH + datetime.timedelta(microseconds=self.log_time)

    @property
    def random(self) -> random.Random:
        """A generator seeded from the entry. Use it instead of the `random` module, but never for secrets."""
        if self._random is None:
            seed = f"{self.index}:{self.term}:{self.command}".encode()
            self._random = random.Random(int.from_bytes(hashlib.blake2b(seed, digest_size=16).digest(), "big"))
        return self._random

    def uuid(self) -> uuid.UUID:
        """Return a version 4 UUID drawn from `ctx.random`. Use it instead of `uuid4()`."""
        return uuid.UUID(int=self.random.getrandbits(128), version=4)

    def on_leader(self, function: Callable[[], Any]) -> None:
        """Call `function`, without arguments, on the node that is the leader when the entry has been applied.

        It is called at most once: not if the command fails, and not if that node dies first. It runs in the thread
        that applies the log, so hand slow work to a task queue. It must not write to the replicated database. Its
        exceptions are logged.
        """
        self.effects.append(function)
