"""The wire between simulated nodes: it drops, delays, doubles and reorders messages; links are cut one way or both."""

import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any


@dataclass(slots=True)
class NetworkProfile:
    """How bad the wire is. Probabilities a message, seconds."""

    drop: float = 0.0
    duplicate: float = 0.0
    min_delay: float = 0.0005
    max_delay: float = 0.005
    # The share of slow messages, and their longest delay.
    slow: float = 0.0
    slow_delay: float = 0.5
    # No message overtakes another one on the same link, as in a TCP connection.
    ordered: bool = False


class SimulatedNetwork:
    """Carries messages between nodes. It calls `schedule(delay, function, argument)` and `deliver(message)`."""

    def __init__(
        self,
        rng: random.Random,
        profile: NetworkProfile,
        schedule: Callable[[float, Callable[[Any], None], Any], None],
        deliver: Callable[[Any], None],
    ) -> None:
        self.profile = profile
        self.healthy = NetworkProfile()
        self.is_healed = False
        # Cut links, each in one direction: (from, to).
        self.cut: set[tuple[str, str]] = set()
        # Stalled links, and what waits there. Changes: stall(), resume(). A connection stalls so before it breaks.
        self.stalled: dict[tuple[str, str], list[Any]] = {}
        # Messages of these types take that many seconds longer.
        self.delayed_types: dict[type, float] = {}
        # Messages on these links take that many seconds longer.
        self.distances: dict[tuple[str, str], float] = {}
        self.now = 0.0  # the simulation sets it
        self.sent = self.dropped = self.duplicated = 0  # how many messages
        self._rng = rng
        self._schedule = schedule
        self._deliver = deliver
        # Link -> when its newest message arrives. On an ordered network, no later message arrives before that.
        self._last_at: dict[tuple[str, str], float] = {}

    def send(self, message: Any, wait: float = 0.0) -> None:
        """Carry `message`, which leaves its sender in `wait` seconds."""
        self.sent += 1
        link = (message.sender, message.recipient)
        if link in self.cut:
            self.dropped += 1
            return
        if link in self.stalled:
            self.stalled[link].append(message)
            return
        rng, profile = self._rng, self.healthy if self.is_healed else self.profile
        if profile.drop and rng.random() < profile.drop:
            self.dropped += 1
            return
        wait += self.delayed_types.get(type(message), 0.0) + self.distances.get(link, 0.0)
        copies = 1
        if profile.duplicate and rng.random() < profile.duplicate:
            copies = 2
            self.duplicated += 1
        for _ in range(copies):
            delay = wait + profile.min_delay + rng.random() * (profile.max_delay - profile.min_delay)
            if profile.slow and rng.random() < profile.slow:
                delay += rng.random() * profile.slow_delay
            if profile.ordered:
                at = max(self.now + delay, self._last_at.get(link, 0.0) + 1e-9)
                self._last_at[link] = at
                delay = at - self.now
            self._schedule(delay, self._deliver, message)

    def partition(self, sides: Iterable[Iterable[str]]) -> None:
        """Cut all links between different sides, both ways."""
        groups = [list(side) for side in sides]
        for number, side in enumerate(groups):
            for other in groups[number + 1 :]:
                for a in side:
                    for b in other:
                        self.cut |= {(a, b), (b, a)}

    def stall(self, links: Iterable[tuple[str, str]]) -> None:
        """These links hold their messages back, until resume()."""
        for link in links:
            self.stalled.setdefault(link, [])

    def resume(self, links: Iterable[tuple[str, str]]) -> None:
        """Carry on what these links have held back, and what comes next."""
        for link in links:
            for message in self.stalled.pop(link, []):
                self.send(message)

    def heal(self) -> None:
        """Every link works again, as well as the profile lets it."""
        self.cut.clear()
        self.resume(sorted(self.stalled))
