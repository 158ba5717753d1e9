"""The commands behind locks. They read only their entry and the tables, so all nodes make the same decisions.

A lock is a semaphore with a limit of 1. Each attempt to acquire it has a random ID, its `owner`, so a repeated request
does not create a second claim. Commands run one at a time, in the thread that applies the log.
"""

from __future__ import annotations

from raftlog import CommandContext, command
from raftlog.contrib.locks.exceptions import LockLost
from raftlog.contrib.locks.models import Claim, Done, LockClock

KEPT_DONE = 100  # `--once` keys to remember per lock


def tick(ctx: CommandContext) -> int:
    """Advance the lock clock to this entry, delete expired claims and return the clock's time in microseconds."""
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
    ctx: CommandContext,
    *,
    name: str,
    owner: str,
    ttl: int,
    queue_ttl: int = 0,
    limit: int = 1,
    label: str = "",
    silent: dict[str, int] | None = None,
) -> dict[str, int]:
    """Hold the lock for `ttl` microseconds, or queue for it for `queue_ttl` microseconds (not at all if 0).

    A holder that repeats the request keeps its token, and a waiter keeps its place.

    Args:
        silent: Claims that the caller saw unchanged for their whole lifetime by its own clock, as owner -> index of
            the last renewal. They are deleted unless they have been renewed since.

    Returns:
        The token (0 if not held), the lock clock, and the number of waiters ahead of this owner.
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
    if claim.token or found or queue_ttl:
        claim.ttl, claim.queue_ttl, claim.renewed = ttl, queue_ttl, ctx.index
        claim.expires_at = now + claim.lifetime
        claim.save(force_insert=found is None)
    return {"token": claim.token or 0, "elapsed": now, "ahead": 0 if claim.token else ahead}


@command(name="raftlog_locks.renew", auto_idempotency_key=False)
def renew(ctx: CommandContext, *, ttls: dict[str, int]) -> list[str]:
    """Extend each owner's lock to its ttl (in microseconds) from now. Return the owners that still hold theirs."""
    now = tick(ctx)
    held = Claim.objects.filter(token__isnull=False)
    return [
        owner
        for owner, ttl in sorted(ttls.items())
        if held.filter(owner=owner).update(expires_at=now + ttl, ttl=ttl, renewed=ctx.index)
    ]


@command(name="raftlog_locks.release", auto_idempotency_key=False)
def release(ctx: CommandContext, *, owners: list[str]) -> int:
    """Delete claims and return how many. A released lock goes to its first waiter in the same entry."""
    claims = Claim.objects.filter(owner__in=owners)
    freed = set(claims.filter(token__isnull=False).values_list("name", flat=True))
    count = claims.delete()[0]
    for name in sorted(freed):
        # Only one waiter gets the lock, whatever the limit is, so the number of holders cannot grow.
        waiting = Claim.objects.filter(name=name, token=None).order_by("ticket")
        if waiting.exists():
            now = tick(ctx)
            if first := waiting.first():
                first.token, first.since, first.renewed = ctx.index, ctx.now, ctx.index
                first.expires_at = now + first.ttl
                first.save()
    return count


@command(name="raftlog_locks.force_release", auto_idempotency_key=False)
def force_release(ctx: CommandContext, *, name: str, token: int = 0) -> int:
    """Revoke a lock from all its holders, or from the one with this token. Return how many lost it."""
    held = Claim.objects.filter(name=name, token__isnull=False)
    return (held.filter(token=token) if token else held).delete()[0]


@command(name="raftlog_locks.complete", raises=[LockLost], auto_idempotency_key=False)
def complete(ctx: CommandContext, *, name: str, owner: str, key: str) -> None:
    """Record that the step `key` is done. Raises LockLost if `owner` no longer holds the lock."""
    tick(ctx)
    if not Claim.objects.filter(name=name, owner=owner, token__isnull=False).exists():
        raise LockLost(f"{name!r} was lost before {key!r} could be recorded as done, so the next holder will repeat it")
    if not Done.objects.filter(name=name, key=key).exists():
        Done.objects.create(index=ctx.index, name=name, key=key, at=ctx.now)
    kept = Done.objects.filter(name=name).order_by("-index").values_list("index", flat=True)[:KEPT_DONE]
    Done.objects.filter(name=name, index__lt=min(kept)).delete()
