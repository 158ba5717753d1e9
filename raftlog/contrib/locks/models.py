"""The models behind locks: who holds or waits for each lock, and the clock by which claims expire.

guard() writes NewestToken in its caller's transaction. Only commands.py writes the other tables. `Claim.expires_at` is
in microseconds of the lock clock, `LockClock.elapsed`, which has no meaning elsewhere.
"""

from datetime import datetime
from typing import ClassVar

from django.db import models, router

from raftlog.models import ReplicatedModel

NAME_LENGTH = 200


class WriteAliasManager[Row: models.Model](models.Manager[Row]):
    """Reads through the alias that writes, even if a project's router sends all reads to a replica.

    Another connection does not see the claims of the leader's open transaction, so a lock would be granted twice.
    """

    def get_queryset(self) -> models.QuerySet[Row]:
        return super().get_queryset().using(router.db_for_write(self.model))


class LockClock(ReplicatedModel):
    """A single row that sums the log time that has passed within each leader's term.

    The time between terms does not count, because a new leader's log time starts at that leader's wall clock, which may
    be ahead and would expire all locks at once. As a result, this clock never runs more than 10% faster than real time.
    """

    # tick() stores the term and log time of its call, and adds to `elapsed`, which never decreases.
    term: models.BigIntegerField[int, int] = models.BigIntegerField()
    log_time: models.BigIntegerField[int, int] = models.BigIntegerField()
    elapsed: models.BigIntegerField[int, int] = models.BigIntegerField(default=0)
    # Increases with each tick, to at least its log time. Tickets and fencing tokens are values of this counter.
    counter: models.BigIntegerField[int, int] = models.BigIntegerField(default=0)

    objects: ClassVar[WriteAliasManager[LockClock]] = WriteAliasManager()

    def __str__(self) -> str:
        return f"{self.elapsed / 1e6:.1f} s"


class Claim(ReplicatedModel):
    """One attempt to acquire a lock or a semaphore, which is either waiting in the queue or holding the lock."""

    # LockClock.counter when the claim was created, which orders the queue.
    ticket: models.BigIntegerField[int, int] = models.BigIntegerField(primary_key=True)
    # The fencing token, which is LockClock.counter when the lock was granted. NULL while waiting.
    token: models.BigIntegerField[int | None, int | None] = models.BigIntegerField(null=True)
    name: models.CharField[str, str] = models.CharField(max_length=NAME_LENGTH, db_index=True)
    # The random ID of the attempt.
    owner: models.CharField[str, str] = models.CharField(max_length=100, unique=True)
    label: models.CharField[str, str] = models.CharField(max_length=NAME_LENGTH)
    # Microseconds from a renewal until the claim expires, while holding and while waiting respectively.
    ttl: models.BigIntegerField[int, int] = models.BigIntegerField()
    queue_ttl: models.BigIntegerField[int, int] = models.BigIntegerField()
    expires_at: models.BigIntegerField[int, int] = models.BigIntegerField(db_index=True)
    # LockClock.counter when the claim was last renewed.
    renewed: models.BigIntegerField[int, int] = models.BigIntegerField()
    # When the claim acquired the lock or started waiting.
    since: models.DateTimeField[datetime, datetime] = models.DateTimeField()

    objects: ClassVar[WriteAliasManager[Claim]] = WriteAliasManager()

    def __str__(self) -> str:
        return f"{self.name}: {self.label} " + (f"holds, token {self.token}" if self.token else "waits")

    @property
    def lifetime(self) -> int:
        """Microseconds after which the claim expires unless it is renewed."""
        return self.ttl if self.token else self.queue_ttl


class NewestToken(ReplicatedModel):
    """The newest fencing token that a protected resource has seen. `locks.guard()` only ever increases the token."""

    resource: models.CharField[str, str] = models.CharField(max_length=NAME_LENGTH, primary_key=True)
    token: models.BigIntegerField[int, int] = models.BigIntegerField()

    def __str__(self) -> str:
        return f"{self.resource}: {self.token}"


class Done(ReplicatedModel):
    """A step that was completed under a lock and must not be repeated (`raft lock --once KEY`)."""

    # LockClock.counter when the token was recorded.
    number: models.BigIntegerField[int, int] = models.BigIntegerField(primary_key=True)
    name: models.CharField[str, str] = models.CharField(max_length=NAME_LENGTH)
    key: models.CharField[str, str] = models.CharField(max_length=NAME_LENGTH)
    at: models.DateTimeField[datetime, datetime] = models.DateTimeField()

    objects: ClassVar[WriteAliasManager[Done]] = WriteAliasManager()

    class Meta:
        constraints = [models.UniqueConstraint(fields=["name", "key"], name="raftlog_locks_done_once")]

    def __str__(self) -> str:
        return f"{self.name}: {self.key}"
