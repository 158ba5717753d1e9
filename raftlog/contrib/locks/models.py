"""Tables of locks: who holds or waits for which lock, and the clock by which claims expire.

guard() of tables.py writes NewestToken, in its caller's transaction. Only commands.py writes the other tables.
`Claim.expires_at` is in microseconds of the lock clock, `LockClock.elapsed`, which has no meaning elsewhere.
"""

from __future__ import annotations

from datetime import datetime

from django.db import models

from raftlog.models import ReplicatedModel

NAME_LENGTH = 200


class LockClock(ReplicatedModel):
    """One row: the time that has passed while one leader led, by its log time.

    The time between two leaders does not count. A new leader's log time begins at its wall clock, which may be ahead:
    all locks could expire at once. So this clock is never more than a tenth faster than real time.
    """

    # tick() stores the term and log time of its entry, and adds to `elapsed`, which never decreases.
    term: models.BigIntegerField[int, int] = models.BigIntegerField()
    log_time: models.BigIntegerField[int, int] = models.BigIntegerField()
    elapsed: models.BigIntegerField[int, int] = models.BigIntegerField(default=0)

    def __str__(self) -> str:
        return f"{self.elapsed / 1e6:.1f} s"


class Claim(ReplicatedModel):
    """One attempt to hold a lock, or a place of a semaphore: it waits in the queue, or it holds."""

    # Index of the entry that made the claim. The queue is in this order.
    ticket: models.BigIntegerField[int, int] = models.BigIntegerField(primary_key=True)
    # The fencing token: index of the entry by which the lock was given. NULL: it waits.
    token: models.BigIntegerField[int | None, int | None] = models.BigIntegerField(null=True)
    name: models.CharField[str, str] = models.CharField(max_length=NAME_LENGTH, db_index=True)
    # A random id of the attempt.
    owner: models.CharField[str, str] = models.CharField(max_length=100, unique=True)
    label: models.CharField[str, str] = models.CharField(max_length=NAME_LENGTH)
    # Microseconds from a renewal until the claim ends: while it holds, and while it waits.
    ttl: models.BigIntegerField[int, int] = models.BigIntegerField()
    patience: models.BigIntegerField[int, int] = models.BigIntegerField()
    expires_at: models.BigIntegerField[int, int] = models.BigIntegerField(db_index=True)
    # Index of the entry that renewed it last.
    renewed: models.BigIntegerField[int, int] = models.BigIntegerField()
    # When it got the lock, or began to wait.
    since: models.DateTimeField[datetime, datetime] = models.DateTimeField()

    def __str__(self) -> str:
        return f"{self.name}: {self.label} " + (f"holds, token {self.token}" if self.token else "waits")

    @property
    def lifetime(self) -> int:
        """Microseconds after which it ends without a renewal."""
        return self.ttl if self.token else self.patience


class NewestToken(ReplicatedModel):
    """The newest fencing token that a protected resource has seen: `locks.guard()` only ever raises it."""

    resource: models.CharField[str, str] = models.CharField(max_length=NAME_LENGTH, primary_key=True)
    token: models.BigIntegerField[int, int] = models.BigIntegerField()

    def __str__(self) -> str:
        return f"{self.resource}: {self.token}"


class Done(ReplicatedModel):
    """A step that was done under a lock and must not be done again: `raft lock --once KEY`."""

    index: models.BigIntegerField[int, int] = models.BigIntegerField(primary_key=True)
    name: models.CharField[str, str] = models.CharField(max_length=NAME_LENGTH)
    key: models.CharField[str, str] = models.CharField(max_length=NAME_LENGTH)
    at: models.DateTimeField[datetime, datetime] = models.DateTimeField()

    class Meta:
        constraints = [models.UniqueConstraint(fields=["name", "key"], name="raftlog_locks_done_once")]

    def __str__(self) -> str:
        return f"{self.name}: {self.key}"
