"""Stores idempotency keys, so that an operation runs once per key no matter which process retries it.

A command carries its key in its entry. Apply looks up the key before the function runs, and records the result in the
same transaction as the changes. A transaction (commands/idempotent.py) does the same with ordinary rows, and
certification rejects the second of two transactions with the same key. The database therefore has both the changes and
the key, or neither.

Only successful operations are recorded. A failed one has changed nothing and may be retried under the same key.

Keys expire by log time, and constants limit their number. A command with a key removes old rows if its index is a
multiple of 64, and clients remove them in a separate transaction, so every node removes the same rows.

The functions use the calling thread's connection, inside its transaction.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Final, NamedTuple

import msgspec

from raftlog.apply.metadata.tables import IdempotencyKey
from raftlog.commands.codec import Keyed
from raftlog.exceptions import IdempotencyKeyReused

KEY_TTL: Final = 24 * 3600 * 1_000_000  # microseconds of log time after which a key may be reused
MAX_KEYS: Final = 100_000  # beyond this, the oldest keys are removed
FORGET_EVERY: Final = 64  # expired keys are removed once in this many uses of a key
FORGOTTEN_AT_ONCE: Final = 1_000  # or slightly more, because keys with the same log time are removed together


class Recorded(NamedTuple):
    """The operation recorded under a key. `at`: index of the command's entry, 0 for a transaction."""

    at: int
    result: bytes
    has_expired: bool


def row_id(scope: str, key: str) -> str:
    return blake2b(msgspec.msgpack.encode((scope, key)), digest_size=16).hexdigest()


def find(alias: str, keyed: Keyed, log_time: int) -> Recorded | None:
    """The operation that was recorded under the key. Raises IdempotencyKeyReused."""
    rows = IdempotencyKey.objects.using(alias).filter(pk=row_id(keyed.scope, keyed.key))
    # Filter by primary key only, so that certification counts a read of this row rather than the table.
    found = list(rows.values_list("digest", "index", "log_time", "result"))
    if not found:
        return None
    row = found[0]
    if log_time - row[2] > KEY_TTL:
        return Recorded(0, b"", has_expired=True)
    if bytes(row[0]) != keyed.digest:
        raise IdempotencyKeyReused(
            f"the idempotency key {keyed.key!r} was used before for a different operation or with different "
            "arguments. Nothing was done. Give each operation its own key"
        )
    return Recorded(row[1], bytes(row[3]), has_expired=False)


def record(alias: str, keyed: Keyed, before: Recorded | None, *, index: int, log_time: int, result: bytes) -> None:
    """Record an operation, in the transaction of its changes. `before`: the result of find(), which may have expired.

    Raises IntegrityError if another transaction has recorded the key meanwhile.
    """
    rows = IdempotencyKey.objects.using(alias)
    pk = row_id(keyed.scope, keyed.key)
    if before is not None:
        rows.filter(pk=pk).delete()
    row = IdempotencyKey(pk, keyed.scope, keyed.key, keyed.digest, index, log_time, result)
    rows.bulk_create([row])


def record_command(alias: str, keyed: Keyed, before: Recorded | None, index: int, log_time: int, result: bytes) -> None:
    """Like record(), for the command at `index`. One command in FORGET_EVERY also removes expired keys."""
    record(alias, keyed, before, index=index, log_time=log_time, result=result)
    if index % FORGET_EVERY == 0:
        forget_expired(alias, log_time)


# Expiry


def expired(alias: str, log_time: int) -> int | None:
    """Return the log time up to which keys are due for removal, or None if none are.

    Keys with a future time predate a `raft time` that set the log time back, and are ignored here.
    """
    keys = IdempotencyKey.objects.using(alias).filter(log_time__lte=log_time)
    times = keys.order_by("log_time").values_list("log_time", flat=True)
    surplus = times.order_by().count() - MAX_KEYS
    oldest = enumerate(times[:FORGOTTEN_AT_ONCE])
    due = [time for position, time in oldest if position < surplus or log_time - time > KEY_TTL]
    return due[-1] if due else None


def forget_expired(alias: str, log_time: int) -> None:
    """Remove old keys from within a command. Keys with equal log times go together, so collation is irrelevant."""
    upto = expired(alias, log_time)
    if upto is not None:
        IdempotencyKey.objects.using(alias).filter(log_time__lte=upto).delete()
