"""Idempotency keys in the simulation: clients use them, and those of others, on whatever host and in whatever session.

Of all entries under one key, only one may have an effect, and all callers must get its result. The keys have random
sources of their own, so that runs without keys do not change.
"""

import random
from dataclasses import dataclass, field
from typing import Any, Final

from raftlog.commands.idempotency.idempotency_key import IdempotencyName

REPEATS: Final = 0.6  # the share of keys that were used before
REMEMBERED: Final = 8  # the number of newest keys to repeat, whose entries may still be on their way


@dataclass(slots=True)
class Used:
    """One key and its work: a command with arguments, or ("", {}) for a transaction."""

    key: str
    command: str
    arguments: dict[str, Any]

    @property
    def name(self) -> IdempotencyName:
        return IdempotencyName("", self.key)


@dataclass(slots=True)
class Keys:
    """All keys of one run."""

    # The share of programs and commands with a key. With 0, the table of keys does not exist.
    share: float
    commands: list[Used] = field(default_factory=list)
    transactions: list[Used] = field(default_factory=list)

    def allocate(self, rng: random.Random, command: str = "", arguments: dict[str, Any] | None = None) -> Used | None:
        """A new key for this work, an old key with its earlier work, or None."""
        if not self.share or rng.random() >= self.share:
            return None
        used = self.commands if command else self.transactions
        if used and rng.random() < REPEATS:
            return rng.choice(used[-REMEMBERED:])
        made = Used(f"{command[:1] or 't'}{len(self.commands) + len(self.transactions)}", command, arguments or {})
        used.append(made)
        return made


def allocate_keys(rng: random.Random) -> Keys:
    return Keys(rng.choice((0.0, 0.0, 0.15, 0.4)))
