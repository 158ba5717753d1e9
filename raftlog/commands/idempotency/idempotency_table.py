"""Stores idempotency keys, so that an operation runs once per key in any process (rule: idempotency keys).

A call carries its key. The worker claims the key before the function runs, and records the result in the same savepoint
as the changes. A transaction (idempotent_transaction.py) does the same. The database therefore has both the
changes and the key, or neither.

Only successful operations are recorded. A failed one has changed nothing and may be retried under the same key.

A row has the log time at which it expires, so that a process with a shorter IDEMPOTENCY_KEY_LIFETIME cannot remove it
early. One use of a key in 64 also removes expired rows.

The functions use the calling thread's connection, inside its transaction.
"""

import hmac
from hashlib import blake2b
from typing import Final, NamedTuple

import msgspec
from django.db import IntegrityError, OperationalError, connections

from raftlog.apply.metadata.tables import IdempotencyKey
from raftlog.client import effects
from raftlog.commands.values.codec import DIGEST_BYTES, Keyed
from raftlog.commands.values.encryption import can_decrypt, encrypt, is_encrypted
from raftlog.conf import current_settings
from raftlog.exceptions import IdempotencyKeyReused
from raftlog.exceptions.database import TransactionConflict, UniqueConflict

FORGET_EVERY: Final = 64  # expired keys are removed once in this many uses of a key
FORGOTTEN_AT_ONCE: Final = 1_000  # or slightly more, because keys that expire together are removed together

# The row counts as expired until record() completes it, so that its own transaction cannot take it for a result.
_CLAIM: Final = (
    f"INSERT INTO {IdempotencyKey._meta.db_table} (id, scope, key, digest, expires_at, result) "
    "VALUES (%s, '', '', '', -1, '') ON CONFLICT DO NOTHING"
)
_CLAIM_ATTEMPTS: Final = 2  # the first may find an expired row
_SERIALIZATION_FAILURE: Final = "40001"
_WAIT_ENDED: Final = ("40P01", "55P03", "57014")  # a deadlock, lock_timeout and statement_timeout
_IN_USE: Final = "the idempotency key {!r} is in use by a concurrent transaction. Retry this transaction"
_OWN_KEY: Final = "Nothing was done. Give each operation its own key"
# An earlier release has stored some results in plain text, and such a row does not show whether its secret is known.
_MAY_BE_REPEAT: Final = (
    "That operation has taken effect, and this one was not run. If you have rotated the cluster's secret since, they "
    "may be the same: list the earlier secret in RAFTLOG['RETIRED_SECRET_KEYS']"
)


class Recorded(NamedTuple):
    """The operation recorded under a key."""

    result: bytes
    expires_at: int
    has_expired: bool


def lifetime() -> int:
    """Return the lifetime of a new key, in microseconds of log time."""
    return round(current_settings().idempotency_key_lifetime * 1_000_000)


def row_id(scope: str, key: str, namespace: str = "") -> str:
    parts = (scope, key, namespace) if namespace else (scope, key)
    return blake2b(msgspec.msgpack.encode(parts), digest_size=16).hexdigest()


def find(alias: str, keyed: Keyed, log_time: int) -> Recorded | None:
    """Return the operation that was recorded under the key, or None. Raises IdempotencyKeyReused."""
    rows = IdempotencyKey.objects.using(alias).filter(pk=row_id(keyed.scope, keyed.key, keyed.namespace))
    # Filter by primary key only, so that certification counts a read of this row rather than the table.
    found = list(rows.values_list("digest", "expires_at", "result"))
    if not found:
        return None
    digest, expires_at, result = found[0]
    if log_time > expires_at:
        return Recorded(b"", expires_at, has_expired=True)
    # Without its secret, no digest matches. The call then counts as a repeat, whose result says what is missing.
    if not _matches(bytes(digest), keyed) and can_decrypt(bytes(result)):
        advice = _OWN_KEY if is_encrypted(bytes(result)) else _MAY_BE_REPEAT
        raise IdempotencyKeyReused(
            f"the idempotency key {keyed.key!r} was used before for a different operation or with different "
            f"arguments. {advice}"
        )
    return Recorded(bytes(result), expires_at, has_expired=False)


def _matches(stored: bytes, keyed: Keyed) -> bool:
    return stored == keyed.digest or any(stored == _signed(keyed, key) for key in current_settings().backup_secrets)


def _signed(keyed: Keyed, secret_key: bytes) -> bytes:
    """Return a digest against which only a holder of the cluster's secret can try a guess (rule: encrypted calls)."""
    return hmac.digest(secret_key, b"raftlog idempotency key\0" + keyed.digest, "sha256")[:DIGEST_BYTES]


def claim(alias: str, keyed: Keyed, log_time: int) -> Recorded | None:
    """Claim the key for this transaction, and return what is already recorded under it, as find() does.

    The claim ensures that the work that follows cannot meet the changes of another operation with the same key.

    On SQLite, reading the key is enough, because the transaction conflicts before it sees a state that has the key.
    On PostgreSQL, the key's row is inserted now, so the primary key's index makes a repeat wait for this transaction.

    Raises UniqueConflict if the key was recorded after the transaction's snapshot, and TransactionConflict if the wait
    was ended.
    """
    if connections[alias].vendor != "postgresql":
        return find(alias, keyed, log_time)
    try:
        return _insert_or_find(alias, keyed, log_time)
    except OperationalError as error:
        sqlstate = getattr(error.__cause__, "sqlstate", None)
        if sqlstate == _SERIALIZATION_FAILURE:
            raise UniqueConflict(_IN_USE.format(keyed.key)) from error
        if sqlstate in _WAIT_ENDED:
            raise TransactionConflict(_IN_USE.format(keyed.key)) from error
        raise


def _insert_or_find(alias: str, keyed: Keyed, log_time: int) -> Recorded:
    pk = row_id(keyed.scope, keyed.key, keyed.namespace)
    for _ in range(_CLAIM_ATTEMPTS):
        with connections[alias].cursor() as cursor:
            cursor.execute(_CLAIM, [pk])
            if cursor.rowcount:
                return Recorded(b"", expires_at=-1, has_expired=True)
        found = find(alias, keyed, log_time)
        if found is not None and not found.has_expired:
            return found
        _delete(alias, "id = %s AND expires_at < %s", pk, log_time)
    raise TransactionConflict(_IN_USE.format(keyed.key))


def record(alias: str, keyed: Keyed, before: Recorded | None, *, log_time: int, result: bytes) -> None:
    """Record an operation, in the transaction of its changes. `before` is the result of claim().

    Raises UniqueConflict if the key has been recorded meanwhile.
    """
    pk = row_id(keyed.scope, keyed.key, keyed.namespace)
    expires_at = log_time + lifetime()
    digest, result = _signed(keyed, current_settings().secret_keys[0]), encrypt(result)
    if before is not None:
        unchanged = IdempotencyKey.objects.using(alias).filter(pk=pk, expires_at=before.expires_at)
        if unchanged.update(digest=digest, expires_at=expires_at, result=result):
            return
    row = IdempotencyKey(pk, "", "", digest, expires_at, result)
    try:
        IdempotencyKey.objects.using(alias).bulk_create([row])
    except TransactionConflict:
        raise
    except IntegrityError as error:
        effects.note_conflict()
        raise UniqueConflict(_IN_USE.format(keyed.key)) from error


def _delete(alias: str, condition: str, *parameters: str | int) -> None:
    """Delete the keys that match an SQL condition.

    QuerySet.delete() may delete by primary key alone, and so delete a key that another transaction has just recorded
    again.
    """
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
