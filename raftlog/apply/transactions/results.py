"""The result of applying a transaction or a schema change, which is identical on every node (rule: apply results)."""

import enum
from typing import Any, Final, NamedTuple

import msgspec

from raftlog.utils.redaction import error_without_values

_encode = msgspec.msgpack.Encoder().encode


class ApplyStatus(enum.IntEnum):
    """The outcome of applying an entry, which is identical on every node."""

    APPLIED = 0
    CONFLICT = 1
    UNIQUE_CONFLICT = 2
    INTEGRITY = 3
    # The database rejected a statement or row. `reason` starts with the name of Django's exception class.
    REFUSED = 4
    # The remaining ones are conflicts too, so the transaction may be retried.
    FRAGMENTS_EXPIRED = 5
    OLD_EPOCH = 6  # PostgreSQL: the primary has changed since the transaction began
    ABORTED = 7  # PostgreSQL: an Abort entry has rolled the transaction back
    STALE_GROUP = 8  # a worker has run these calls for an earlier leader, or one of them has a result already


class ApplyResult(NamedTuple):
    """The result of applying one entry.

    `reason` is a message that names the table and key. `first_key` is the first key that the entry assigned.
    """

    kind: ApplyStatus
    reason: str = ""
    first_key: int = 0
    tables: tuple[str, ...] = ()  # those that a conflict was about, if they are known. The metrics count them


class ResultOnPrimary(ApplyResult):
    """PostgreSQL: a result that the primary's server is known to show (rule: primary first)."""


APPLIED: Final = ApplyResult(ApplyStatus.APPLIED)
_apply_result_decoder = msgspec.msgpack.Decoder(ApplyResult)


def encode_apply_result(apply_result: ApplyResult) -> bytes:
    """Encode the result for the client session, which stores it in case the entry is repeated."""
    return _encode(apply_result if apply_result.tables else apply_result[:3])


def decode_apply_result(result: bytes) -> ApplyResult:
    return _apply_result_decoder.decode(result)


class Unexplained(NamedTuple):
    """An entry was refused, although no entry since its base has changed the tables that it uses.

    Either a database has diverged (rule: fingerprints), or `is_refusal` is set: this host met an error that the others
    may or may not meet, such as a missing function (rule: always a result).
    """

    table: str
    key: tuple[Any, ...] | None
    reason: str
    is_refusal: bool = False

    @property
    def summary(self) -> str:
        """The reason for the status and the node's log. Only the caller gets the values (rule: secrets)."""
        return error_without_values(self.reason)


class Refused(Exception):
    """Ends an entry with a result; the applier catches it. `row` is the (table, key) of a row that has changed."""

    def __init__(self, kind: ApplyStatus, reason: str, row: tuple[str, tuple[Any, ...]] | None = None) -> None:
        self.apply_result = ApplyResult(kind, reason)
        self.row = row
        super().__init__(reason)
