"""These functions draw gapless numbers. Each number changes one row, in the caller's transaction or command.

Each function runs on the caller's thread, with that thread's connection.
"""

from __future__ import annotations

import datetime
from typing import Any, Final, Literal

from django.db import router, transaction
from django.db.models import F
from django.db.transaction import TransactionManagementError
from django.utils import timezone

from raftlog import is_applying
from raftlog.contrib.sequences.models import Sequence

MAX_NAME: Final = 100  # characters
LARGEST: Final = 2**63 - 1

Restart = Literal["never", "year", "month", "day"]
_PERIODS: Final = {"never": "", "year": "%Y", "month": "%Y-%m", "day": "%Y-%m-%d"}


def next_number(name: str, *, restart: Restart = "never", at: datetime.date | None = None) -> int:
    """The next number of a sequence, from 1, as part of the open transaction: used if and only if that commits.

    Args:
        name: at most 100 characters, without ":". A new name begins a new sequence.
        restart: "year", "month" or "day": the numbers begin at 1 with each.
        at: the date or datetime that says which year, month or day. Default: now, in the current time zone.

    Raises:
        TransactionManagementError: no transaction is open, or a command is being applied. A command uses draw().
        TransactionConflict: at the commit, if a concurrent transaction drew from the same sequence. Run it again.
        ValueError: a wrong name, restart or date.
    """
    key = key_of(name, restart, at)
    using = router.db_for_write(Sequence)
    if is_applying():
        raise TransactionManagementError(
            f"next_number({name!r}) inside a command, which runs on every node: use sequences.draw(ctx, {name!r})"
        )
    if not transaction.get_connection(using).in_atomic_block:
        shown = "" if using == "default" else repr(using)
        raise TransactionManagementError(
            f"next_number({name!r}) outside a transaction: a number is used if and only if its transaction commits. "
            f"Put it and what it numbers into one `with transaction.atomic({shown}):`"
        )
    return _advance(key, using)


def draw(ctx: Any, name: str, *, restart: Restart = "never", at: datetime.date | None = None) -> int:
    """The next number, inside a command. It never conflicts, and is used if and only if the command succeeds.

    `ctx` is the command's context. `at` is by default its time, in UTC. Raises as next_number().
    """
    return _advance(key_of(name, restart, at or ctx.now), router.db_for_write(Sequence))


def last_number(name: str, *, restart: Restart = "never", at: datetime.date | None = None) -> int:
    """The number that was used last, as this host's database has it. 0: none."""
    key = key_of(name, restart, at)
    return Sequence.objects.filter(pk=key).values_list("last", flat=True).first() or 0


def reset(
    name: str, last: int = 0, *, restart: Restart = "never", at: datetime.date | None = None, may_repeat: bool = False
) -> None:
    """Set the number that counts as used last: the next one is `last` + 1. Part of the open transaction, if any.

    A higher `last` leaves a gap. A lower one would give numbers again, so it raises ValueError without `may_repeat`.
    """
    if isinstance(last, bool) or not isinstance(last, int) or not 0 <= last < LARGEST:
        raise ValueError(f"reset({name!r}): last is {last!r}; it must be a whole number from 0 to {LARGEST - 1}")
    key = key_of(name, restart, at)
    using = router.db_for_write(Sequence)
    with transaction.atomic(using):
        row, is_new = Sequence.objects.using(using).select_for_update().get_or_create(pk=key, defaults={"last": last})
        if is_new or row.last == last:
            return
        if last < row.last and not may_repeat:
            raise ValueError(
                f"reset({name!r}): {row.last} is used, and numbers from {last + 1} on would be given again; if they "
                "are free, say may_repeat=True"
            )
        row.last = last
        row.save(update_fields=["last"])


# The rows


def _advance(key: str, using: str) -> int:
    """Add one to the row. The UPDATE comes first: outside of retries it takes the cluster's write lock."""
    rows = Sequence.objects.using(using)
    if rows.filter(pk=key, last__lt=LARGEST).update(last=F("last") + 1):
        return int(rows.values_list("last", flat=True).get(pk=key))
    if rows.filter(pk=key).exists():
        raise ValueError(f"the sequence {key!r} is at its end: {LARGEST} is used. Go on under another name")
    # If two transactions begin the same sequence, one of them gets a UniqueConflict, and runs again.
    return rows.create(pk=key, last=1).last


def key_of(name: str, restart: str, at: datetime.date | None) -> str:
    """The primary key of its row. Without `at` the period is today's. Raises ValueError."""
    if not isinstance(name, str) or not 0 < len(name) <= MAX_NAME or ":" in name or "\0" in name:
        raise ValueError(f"the sequence's name is {name!r}; it must be text of 1 to {MAX_NAME} characters without ':'")
    if restart not in _PERIODS:
        raise ValueError(f"sequence {name!r}: restart is {restart!r}; it must be one of {', '.join(_PERIODS)}")
    if restart == "never":
        return name
    if at is None:
        now = timezone.now()
        at = timezone.localtime(now) if timezone.is_aware(now) else now
    if not isinstance(at, datetime.date):
        raise ValueError(f"sequence {name!r}: at is {at!r}; it must be a date or a datetime")
    return f"{name}:{at.strftime(_PERIODS[restart])}"
