"""The writes of the demo, with their outcomes and times. The databases are compared with it at the end."""

import random
import threading
from collections import deque
from itertools import pairwise
from typing import Any

from raftlog.utils import clock


class Ledger:
    """Hands out `total` writes and records the outcome of each. Thread-safe.

    `payments` is how many of them are payments, spread evenly over the run. The rest are transfers.
    """

    def __init__(self, total: int, payments: int = 0) -> None:
        self.total = total
        self._lock = threading.Lock()
        self._payments = payments
        self._taken = 0
        self._accounts: list[tuple[str, int]] = [("", 0), ("", 0)]  # (name, id)
        self._random = random.Random(total)
        self._acknowledged: dict[str, float] = {}  # reference -> moment of the acknowledgement
        self._times: list[float] = []  # ascending
        self._refused: set[str] = set()
        self._unknown: set[str] = set()
        self.looked_up: set[str] = set()  # those whose outcome was unknown at first
        self._errors: deque[str] = deque(maxlen=5)

    def set_accounts(self, accounts: dict[str, int]) -> None:
        """Set the accounts (name -> id) that the writes move money between."""
        self._accounts = list(accounts.items())

    def next_write(self) -> dict[str, Any] | None:
        """Return the next write for `manage.py teller`, or None after the last one."""
        with self._lock:
            number = self._taken
            if number >= self.total:
                return None
            self._taken += 1
            is_payment = (number + 1) * self._payments // self.total > number * self._payments // self.total
            source, target = self._random.sample(self._accounts, 2)
            kind, field = ("payment", 1) if is_payment else ("transfer", 0)  # by id or by name
            amount = self._random.randint(1, 5000)
            reference = f"{kind}-{number + 1:06}"
            write = {"kind": kind, "reference": reference, "amount": amount}
            return write | {"source": source[field], "target": target[field]}

    def note(self, write: dict[str, Any], answer: str) -> None:
        """Note the answer of `manage.py teller`."""
        answer, is_looked_up, _ = answer.partition(" after a lookup")
        if is_looked_up:
            self.looked_up.add(write["reference"])
        if answer == "paid":
            self.acknowledge(write["reference"])
        elif answer == "refused":
            self.refuse(write["reference"])
        else:
            self.give_up(write["reference"], RuntimeError(answer))

    def acknowledge(self, reference: str) -> None:
        with self._lock:
            now = clock.monotonic()
            self._acknowledged[reference] = now
            self._times.append(now)

    def refuse(self, reference: str) -> None:
        """Record that the command raised an exception, so it is known to have changed nothing."""
        with self._lock:
            self._refused.add(reference)

    def give_up(self, reference: str, error: BaseException) -> None:
        """Record an unknown outcome: the write was applied either once or not at all."""
        with self._lock:
            self._unknown.add(reference)
            self._errors.append(f"{reference}: {type(error).__name__}: {error}")

    @property
    def acknowledged(self) -> frozenset[str]:
        with self._lock:
            return frozenset(self._acknowledged)

    @property
    def refused(self) -> frozenset[str]:
        with self._lock:
            return frozenset(self._refused)

    @property
    def unknown(self) -> frozenset[str]:
        with self._lock:
            return frozenset(self._unknown)

    @property
    def errors(self) -> list[str]:
        with self._lock:
            return list(self._errors)

    @property
    def paid_count(self) -> int:
        """The number of acknowledged payments."""
        return sum(reference.startswith("payment") for reference in self.acknowledged)

    @property
    def acknowledged_count(self) -> int:
        return len(self._acknowledged)

    @property
    def answered_count(self) -> int:
        return len(self._acknowledged) + len(self._refused) + len(self._unknown)

    def longest_gap(self, since: float, until: float) -> float:
        """Return the length, in seconds, of the longest gap between acknowledgements that overlaps `since`..`until`."""
        with self._lock:
            times = list(self._times)
        pairs = pairwise(times)
        return max((later - earlier for earlier, later in pairs if later >= since and earlier <= until), default=0.0)
