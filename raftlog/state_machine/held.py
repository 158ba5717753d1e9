"""Messages between the thread that applies and the thread that compares nodes (rule: fingerprints).

An entry is *held* if it fails on this host for a reason that the log does not explain: the database rejects it, or is
not what the log made it. The result must still be the same on all nodes, so apply waits, outside of any transaction,
until the running hash of a majority is known.

Any thread may call anything, unless a method says otherwise.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final

from raftlog.exceptions import NeedsSnapshot
from raftlog.state_machine.metadata.running_hash import History
from raftlog.state_machine.transactions.certify import Unexplained

REFUSAL_RETRY: Final = 2.0  # seconds until this host retries an entry that its database rejected
CONFIRM_TIMEOUT: Final = 10.0  # seconds for which the caller of a schema entry waits for slow hosts


class Held(Exception):
    """Raised by apply at a held entry. `value`: the running hash after it, if this node's own verdict is right."""

    def __init__(self, index: int, value: bytes, cause: Unexplained) -> None:
        self.index = index
        self.value = value
        self.cause = cause
        super().__init__(cause.reason)


class Watch:
    """The running hash of one database, and the findings of the thread that compares it with others.

    Args:
        history: of the running hash; the state-machine thread extends it.
        diverged: the finding that the database remembers from before a restart.
    """

    def __init__(self, history: History, diverged: str) -> None:
        self.history = history  # start_over() replaces it
        # Whether a thread compares this node with others, and so judges held entries. Set once, before apply starts.
        self.has_judge = False
        # Whether the cluster has other voters. Set with has_judge.
        self.has_peers: Callable[[], bool] = lambda: False
        # A schema entry that was applied here, and whose caller waits for the other nodes; 0: none. Changes: confirm().
        self.unconfirmed = 0
        # (index, reason) of an entry whose effects only a snapshot can bring. None: there is none.
        # Changes: want_snapshot(), raise_if_snapshot_wanted(), start_over().
        self._snapshot_wanted: tuple[int, str] | None = None
        # How this database differs from the majority's; "": no difference is known. Changes: diverge(), start_over().
        self.diverged = diverged
        # How often changed_elsewhere() has noted commits of another connection.
        self.changes = 0
        # The applied index at the first of them; 0: none since take_changed_at() or start_over().
        self.changed_at = 0
        # Its lock is taken wherever a field changes, except has_judge and has_peers. A single field is read without it.
        self._condition = threading.Condition()
        # The newest held entry, which may be applied by now: see `held`. Changes: hold(), start_over().
        self._held: Held | None = None
        # The last entry on which this node's verdict was allowed to stand. Changes: settle().
        self._settled = 0
        self._stopping = False  # set by stop(), and never cleared

    # Called by the thread that applies

    def must_hold(self, index: int) -> bool:
        """Whether this node's own refusal of entry `index` may not stand yet."""
        return self.has_judge and self._settled != index

    def hold(self, held: Held) -> None:
        """Wait until the entry is settled, this database has diverged or needs a snapshot, or the node stops."""
        with self._condition:
            self._held = held
            self._condition.notify_all()
            while self.must_hold(held.index) and not (self.diverged or self._stopping or self._snapshot_wanted):
                self._condition.wait(REFUSAL_RETRY if held.cause.is_refusal else None)
                if held.cause.is_refusal:  # this host may have been repaired meanwhile
                    return

    def raise_if_snapshot_wanted(self) -> None:
        """Raises NeedsSnapshot."""
        with self._condition:
            wanted, self._snapshot_wanted = self._snapshot_wanted, None
        if wanted is not None:
            raise NeedsSnapshot(*wanted)

    def changed_elsewhere(self, applied_index: int) -> None:
        with self._condition:
            self.changes += 1
            self.changed_at = self.changed_at or applied_index
            self._condition.notify_all()

    def start_over(self, history: History, diverged: str) -> None:
        """The database was replaced. Findings about the old one are dropped."""
        with self._condition:
            self.history, self.diverged = history, diverged
            self.changed_at = 0
            self._held = self._snapshot_wanted = None
            self._condition.notify_all()

    def stop(self) -> None:
        with self._condition:
            self._stopping = True
            self._condition.notify_all()

    def confirm(self, index: int) -> None:
        """A schema entry was applied here: wait a moment for the verdict of the majority, which its caller must get.

        Raises NeedsSnapshot if the majority has another one.
        """
        if self.has_peers():
            with self._condition:
                self.unconfirmed = index
                self._condition.notify_all()
                self._condition.wait_for(
                    lambda: self._settled == index or self._snapshot_wanted or self.diverged or self._stopping,
                    CONFIRM_TIMEOUT,
                )
                self.unconfirmed = 0
        self.raise_if_snapshot_wanted()

    # Called by the thread that compares

    @property
    def held(self) -> Held | None:
        """The held entry, until it is applied."""
        held = self._held
        return held if held is not None and held.index > self.history.last_index else None

    def value_at(self, index: int) -> bytes | None:
        """The running hash at `index`, also at a held entry. None: it is not known."""
        held = self.held
        if held is not None and held.index == index:
            return held.value
        return self.history.value_at(index)

    def settle(self, index: int) -> None:
        """This node's verdict on entry `index` stands: a majority has it, or none refuses an unconfirmed entry."""
        with self._condition:
            self._settled = index
            self._condition.notify_all()

    def want_snapshot(self, history: History, index: int, reason: str) -> None:
        """Replace the database that has this `history` by a peer's snapshot, which includes entry `index`."""
        with self._condition:
            if history is self.history:  # else it was replaced while the peers were being asked
                self._snapshot_wanted = (index, reason)
            self._condition.notify_all()

    def diverge(self, text: str) -> None:
        """This database differs from the majority's. Nothing more is applied to it."""
        with self._condition:
            self.diverged = text
            self._condition.notify_all()

    def take_changed_at(self) -> int:
        """The applied index at the first commit of another connection that was noticed; 0: none was."""
        with self._condition:
            changed_at, self.changed_at = self.changed_at, 0
            return changed_at

    def wait(self, timeout: float) -> None:
        """Wait for a held entry, a change from elsewhere, or `timeout` seconds."""
        with self._condition:
            if not self._stopping:
                self._condition.wait(timeout)
