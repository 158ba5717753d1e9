"""Allocates gapless numbers. Each number updates one row, in the caller's transaction or command."""

from __future__ import annotations

import datetime
from typing import TYPE_CHECKING, Final, Literal

from django.db import connections, router, transaction
from django.db.models import F
from django.db.transaction import TransactionManagementError
from django.utils import timezone

from raftlog.contrib import require_app

if TYPE_CHECKING:
    from raftlog.contrib.sequences.models import Sequence

MAX_NAME: Final = 100  # characters
LARGEST: Final = 2**63 - 1

Restart = Literal["never", "year", "month", "day"]
_PERIODS: Final = {"never": "", "year": "%Y", "month": "%Y-%m", "day": "%Y-%m-%d"}


def next_number(name: str, *, restart: Restart = "never", at: datetime.date | None = None) -> int:
    """Return the next number of a sequence, starting at 1. It is used if and only if the open transaction commits.

    Args:
        name: Up to 100 characters, without ":". A new name starts a new sequence.
        restart: Start again at 1 every "year", "month" or "day".
        at: The date or datetime that selects the year, month or day. Defaults to now, in the current time zone.

    Raises:
        TransactionManagementError: Called outside both a transaction and a command.
        TransactionConflict: Raised at commit if a concurrent transaction allocated from the same sequence. Retry it.
        ValueError: An argument is invalid.
    """
    key = key_of(name, restart, at)
    using = database()
    if not transaction.get_connection(using).in_atomic_block:
        shown = "" if using == "default" else repr(using)
        raise TransactionManagementError(
            f"next_number({name!r}) outside a transaction: a number is used if and only if its transaction commits. "
            f"Call it and save the numbered row in one `with transaction.atomic({shown}):` block"
        )
    return _advance(key, using)


def last_number(name: str, *, restart: Restart = "never", at: datetime.date | None = None) -> int:
    """Return the last number used according to this host's database, or 0. Takes the arguments of `next_number()`."""
    key = key_of(name, restart, at)
    return _model().objects.filter(pk=key).values_list("last", flat=True).first() or 0


def reset(
    name: str, last: int = 0, *, restart: Restart = "never", at: datetime.date | None = None, may_repeat: bool = False
) -> None:
    """Set the last used number of a sequence, as part of the open transaction if there is one.

    Args:
        name: The name of the sequence.
        last: The next number will be `last + 1`. Increasing it leaves a gap.
        restart: As for `next_number()`.
        at: As for `next_number()`.
        may_repeat: Allow `last` to decrease, so that numbers are issued again.

    Raises:
        ValueError: An argument is invalid, or `last` would decrease without `may_repeat`.
    """
    if isinstance(last, bool) or not isinstance(last, int) or not 0 <= last < LARGEST:
        raise ValueError(f"reset({name!r}): last is {last!r}; it must be a whole number from 0 to {LARGEST - 1}")
    key = key_of(name, restart, at)
    using = database()
    with transaction.atomic(using):
        row, is_new = _model().objects.using(using).select_for_update().get_or_create(pk=key, defaults={"last": last})
        if is_new or row.last == last:
            return
        if last < row.last and not may_repeat:
            raise ValueError(
                f"reset({name!r}): {row.last} is used, so numbers from {last + 1} would be issued again. If they "
                "are free, pass may_repeat=True"
            )
        row.last = last
        row.save(update_fields=["last"])


# Database access


def _model() -> type[Sequence]:
    """Import the model on first use, because Django imports this module before the app registry is ready."""
    require_app("raftlog.contrib.sequences")
    from raftlog.contrib.sequences.models import Sequence

    return Sequence


def database() -> str:
    """Return the alias of the database that stores the sequences."""
    return router.db_for_write(_model())


def _advance(key: str, using: str) -> int:
    """Increment the row. The UPDATE comes first so that, outside of retries, it takes the cluster's write lock."""
    rows = _model().objects.using(using)
    if rows.filter(pk=key, last__lt=LARGEST).update(last=F("last") + 1):
        return int(rows.values_list("last", flat=True).get(pk=key))
    if rows.filter(pk=key, last=LARGEST).exists():  # on PostgreSQL, another transaction may just have started it
        raise ValueError(f"the sequence {key!r} is exhausted: {LARGEST} is used. Continue under another name")
    if connections[using].vendor == "postgresql":  # of two transactions that start the sequence, one waits here
        rows.bulk_create([_model()(pk=key, last=0)], ignore_conflicts=True)
        return _advance(key, using)
    # If two transactions start the same sequence, one of them gets a UniqueConflict and is retried.
    return rows.create(pk=key, last=1).last


def key_of(name: str, restart: str, at: datetime.date | None) -> str:
    """Return the primary key of the sequence's row, for today's period if `at` is None. Raises ValueError."""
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
