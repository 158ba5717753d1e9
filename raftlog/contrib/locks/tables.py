"""These functions list the claims of locks, take a lock away, and guard a resource against an old token.

They run on the caller's thread, with that thread's connection to this host's database.
"""

from __future__ import annotations

from typing import Any

from django.db import router, transaction

import raftlog
from raftlog.contrib import require_tables
from raftlog.contrib.locks import commands
from raftlog.contrib.locks.exceptions import LockError, StaleToken
from raftlog.contrib.locks.models import NAME_LENGTH, Claim, LockClock, NewestToken

LABEL = "raftlog_locks"


def claims_of(name: str) -> list[Claim]:
    """The holders and waiters of a lock, in the order in which they came. One short local read."""
    return list(Claim.objects.filter(name=name).order_by("ticket"))


def listing() -> list[dict[str, Any]]:
    """All claims that this host knows, by lock: first the holders, then the waiters, each in their order.

    `expires_in` is in seconds, counted from the last command of any lock: the lock clock stands still in between.
    """
    require_tables(LABEL)
    clock = LockClock.objects.filter(pk=1).first()
    now = clock.elapsed if clock else 0
    return [
        {
            "name": claim.name,
            "state": "holds" if claim.token else "waits",
            **({"token": claim.token} if claim.token else {"ticket": claim.ticket}),
            "who": claim.label,
            "since": claim.since.isoformat(),
            "expires_in": (claim.expires_at - now) / 1e6,
        }
        for claim in sorted(Claim.objects.order_by("ticket"), key=lambda claim: (claim.name, not claim.token))
    ]


def force_release(name: str, token: int = 0) -> int:
    """Take a lock away from its holders, or from the one with this token. Returns how many held it.

    A holder notices it at its next renewal, within a third of its ttl. Until then two processes may hold the lock. So
    do it only if the holder is gone.
    """
    require_tables(LABEL)
    return int(commands.force_release.propose(name=name, token=token))


def guard(resource: str, token: int) -> None:
    """Record that the holder of `token` changes `resource`. Refuse if a holder with a newer token has done so.

    Call it in the transaction, or the command, that changes the resource. Then the check and the change are committed
    together or not at all. The token is kept in a row, so two transactions that pass at the same time conflict.

    Raises:
        StaleToken: a newer token has been here. Let it roll the transaction back.
        LockError: called outside atomic() and outside a command, where nothing is rolled back.
    """
    if len(resource) > NAME_LENGTH:
        raise ValueError(f"resource has {len(resource)} characters; the limit is {NAME_LENGTH}: shorten it")
    alias = router.db_for_write(NewestToken)
    if not raftlog.is_applying() and not transaction.get_connection(alias).in_atomic_block:
        raise LockError(
            f"guard({resource!r}, …) is called outside a transaction: put it into the atomic() block on "
            f"DATABASES[{alias!r}] that changes the resource"
        )
    newest = NewestToken.objects.select_for_update().filter(resource=resource).first()
    if newest is None:
        NewestToken.objects.create(resource=resource, token=token)
    elif newest.token > token:
        late = f"token {token} comes after token {newest.token}, of a later holder of the lock"
        raise StaleToken(f"{resource}: {late}. Stop this work, or take the lock again")
    elif newest.token < token:
        NewestToken.objects.filter(resource=resource).update(token=token)
