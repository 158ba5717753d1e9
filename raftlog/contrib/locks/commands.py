"""The commands of locks. They read only their entry and the tables, so all nodes decide alike.

A lock is a semaphore with the limit 1. Each attempt to hold it has a random id, its `owner`. So a repeated request
makes no second claim.
Commands run on each node's thread that applies the log, one at a time.
"""

from __future__ import annotations

from typing import Any

from raftlog import command
from raftlog.contrib.locks.exceptions import LockLost
from raftlog.contrib.locks.models import Claim, Done, LockClock

KEPT_DONE = 100  # keys of `--once` that are remembered of each lock


def tick(ctx: Any) -> int:
    """Advance the lock clock to this entry, and delete expired claims. Returns its time, in microseconds."""
    clock = LockClock.objects.filter(pk=1).first()
    if clock is None:
        clock = LockClock(pk=1, term=ctx.term, log_time=ctx.log_time, elapsed=0)
    elif clock.term == ctx.term:
        clock.elapsed += max(ctx.log_time - clock.log_time, 0)  # `raft time` can set log time back
    clock.term, clock.log_time = ctx.term, ctx.log_time
    clock.save()
    Claim.objects.filter(expires_at__lte=clock.elapsed).delete()
    return clock.elapsed


@command(name="raftlog_locks.acquire", auto_idempotency_key=False)
def acquire(
    ctx: Any,
    *,
    name: str,
    owner: str,
    ttl: int,
    patience: int = 0,
    limit: int = 1,
    label: str = "",
    silent: dict[str, int] | None = None,
) -> dict[str, int]:
    """Hold the lock for `ttl` microseconds, or wait in its queue for `patience` (0: do not wait).

    A holder that asks again keeps its token; a waiter that asks again keeps its place.

    Args:
        silent: claims that the caller saw unchanged for their whole lifetime, by its own clock. Owner -> index of the
            entry that renewed the claim last. They are deleted, unless they were renewed since.

    Returns:
        The token (0: not held), the lock clock, and how many wait before this owner.
    """
    now = tick(ctx)
    for other, renewed in sorted((silent or {}).items()):
        Claim.objects.filter(name=name, owner=other, renewed=renewed).exclude(owner=owner).delete()
    claims = list(Claim.objects.filter(name=name).order_by("ticket"))
    waiting = [claim.owner for claim in claims if not claim.token]
    ahead = waiting.index(owner) if owner in waiting else len(waiting)
    found = next((claim for claim in claims if claim.owner == owner), None)
    claim = found or Claim(ticket=ctx.index, name=name, owner=owner, label=label, since=ctx.now)
    if not claim.token and ahead < limit - (len(claims) - len(waiting)):
        claim.token, claim.since = ctx.index, ctx.now
    if claim.token or found or patience:
        claim.ttl, claim.patience, claim.renewed = ttl, patience, ctx.index
        claim.expires_at = now + claim.lifetime
        claim.save(force_insert=found is None)
    return {"token": claim.token or 0, "elapsed": now, "ahead": 0 if claim.token else ahead}


@command(name="raftlog_locks.renew", auto_idempotency_key=False)
def renew(ctx: Any, *, ttls: dict[str, int]) -> list[str]:
    """Hold on for a ttl (microseconds) from now: {owner: ttl}. Returns the owners that still hold."""
    now = tick(ctx)
    held = Claim.objects.filter(token__isnull=False)
    return [
        owner
        for owner, ttl in sorted(ttls.items())
        if held.filter(owner=owner).update(expires_at=now + ttl, ttl=ttl, renewed=ctx.index)
    ]


@command(name="raftlog_locks.release", auto_idempotency_key=False)
def release(ctx: Any, *, owners: list[str]) -> int:
    """End claims. A lock that was held goes to the first that waits for it, in the same entry. Returns how many."""
    claims = Claim.objects.filter(owner__in=owners)
    freed = set(claims.filter(token__isnull=False).values_list("name", flat=True))
    count = claims.delete()[0]
    for name in sorted(freed):
        # Only one waiter gets the lock, whatever the limit is. So there are no more holders than before.
        waiting = Claim.objects.filter(name=name, token=None).order_by("ticket")
        if waiting.exists():
            now = tick(ctx)
            if first := waiting.first():
                first.token, first.since, first.renewed = ctx.index, ctx.now, ctx.index
                first.expires_at = now + first.ttl
                first.save()
    return count


@command(name="raftlog_locks.force_release", auto_idempotency_key=False)
def force_release(ctx: Any, *, name: str, token: int = 0) -> int:
    """Take a lock away from all its holders, or from the one with this token. Returns how many held it."""
    held = Claim.objects.filter(name=name, token__isnull=False)
    return (held.filter(token=token) if token else held).delete()[0]


@command(name="raftlog_locks.complete", raises=[LockLost], auto_idempotency_key=False)
def complete(ctx: Any, *, name: str, owner: str, key: str) -> None:
    """The holder notes that the step `key` is done. Raises LockLost where it does not hold the lock any more."""
    tick(ctx)
    if not Claim.objects.filter(name=name, owner=owner, token__isnull=False).exists():
        raise LockLost(f"{name!r} was lost before {key!r} could be noted as done: the next holder does it again")
    if not Done.objects.filter(name=name, key=key).exists():
        Done.objects.create(index=ctx.index, name=name, key=key, at=ctx.now)
    kept = Done.objects.filter(name=name).order_by("-index").values_list("index", flat=True)[:KEPT_DONE]
    Done.objects.filter(name=name, index__lt=min(kept)).delete()
