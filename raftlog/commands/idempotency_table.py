"""Stores idempotency keys, so that an operation runs once per key in any process (rule: idempotency keys).

A call carries its key. The worker looks up the key before the function runs, and records the result in the same
savepoint as the changes. A transaction (commands/idempotent_transaction.py) does the same with ordinary rows, and
certification rejects the second of two transactions with the same key. The database therefore has both the changes and
the key, or neither.

Only successful operations are recorded. A failed one has changed nothing and may be retried under the same key.

A row has the log time at which it expires, so that a process with a shorter IDEMPOTENCY_KEY_LIFETIME cannot remove it
early. One use of a key in 64 also removes expired rows.

The functions use the calling thread's connection, inside its transaction.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Final, NamedTuple

import msgspec
from django.db import IntegrityError, connections

from raftlog.apply.metadata.tables import IdempotencyKey
from raftlog.client import effects, propose
from raftlog.commands.codec import Keyed
from raftlog.exceptions import IdempotencyKeyReused
from raftlog.exceptions.database import TransactionConflict, UniqueConflict

FORGET_EVERY: Final = 64  # expired keys are removed once in this many uses of a key
FORGOTTEN_AT_ONCE: Final = 1_000  # or slightly more, because keys that expire together are removed together


class Recorded(NamedTuple):
    """The operation recorded under a key."""

    result: bytes
    expires_at: int
    has_expired: bool


def lifetime() -> int:
    """Return the lifetime of a new key, in microseconds of log time."""
    return round(propose.limits().idempotency_key_lifetime * 1_000_000)


def row_id(scope: str, key: str, namespace: str = "") -> str:
    parts = (scope, key, namespace) if namespace else (scope, key)
    return blake2b(msgspec.msgpack.encode(parts), digest_size=16).hexdigest()


def find(alias: str, keyed: Keyed, log_time: int) -> Recorded | None:
    """The operation that was recorded under the key. Raises IdempotencyKeyReused."""
    rows = IdempotencyKey.objects.using(alias).filter(pk=row_id(keyed.scope, keyed.key, keyed.namespace))
    # Filter by primary key only, so that certification counts a read of this row rather than the table.
    found = list(rows.values_list("digest", "expires_at", "result"))
    if not found:
        return None
    digest, expires_at, result = found[0]
    if log_time > expires_at:
        return Recorded(b"", expires_at, has_expired=True)
    if bytes(digest) != keyed.digest:
        raise IdempotencyKeyReused(
            f"the idempotency key {keyed.key!r} was used before for a different operation or with different "
            "arguments. Nothing was done. Give each operation its own key"
        )
    return Recorded(bytes(result), expires_at, has_expired=False)


def record(alias: str, keyed: Keyed, before: Recorded | None, *, log_time: int, result: bytes) -> None:
    """Record an operation, in the transaction of its changes. `before`: the result of find(), which may have expired.

    Raises UniqueConflict if another transaction has recorded the key meanwhile.
    """
    pk = row_id(keyed.scope, keyed.key, keyed.namespace)
    if before is not None:
        _delete(alias, "id = %s AND expires_at = %s", pk, before.expires_at)
    row = IdempotencyKey(pk, keyed.scope, keyed.key, keyed.digest, log_time + lifetime(), result)
    try:
        IdempotencyKey.objects.using(alias).bulk_create([row])
    except TransactionConflict:
        raise
    except IntegrityError as error:
        effects.note_conflict()
        raise UniqueConflict(
            f"the idempotency key {keyed.key!r} is in use by a concurrent transaction. Retry this transaction"
        ) from error


def _delete(alias: str, condition: str, *parameters: str | int) -> None:
    """QuerySet.delete() may delete by primary key alone, and so delete a key that a rival has just recorded again."""
    with connections[alias].cursor() as cursor:
        cursor.execute(f"DELETE FROM {IdempotencyKey._meta.db_table} WHERE {condition}", parameters)


# Expiry


def is_expiry_due(keyed: Keyed) -> bool:
    """Return whether the use of this key should remove expired ones, which holds for one key in FORGET_EVERY."""
    return int(row_id(keyed.scope, keyed.key, keyed.namespace), 16) % FORGET_EVERY == 0


def forget_expired(alias: str, log_time: int) -> None:
    """Remove the keys that have expired first. Both statements read only their range of the index."""
    expired = IdempotencyKey.objects.using(alias).filter(expires_at__lt=log_time).order_by("expires_at")
    if times := list(expired.values_list("expires_at", flat=True)[:FORGOTTEN_AT_ONCE]):
        _delete(alias, "expires_at <= %s", times[-1])
