"""Certification decides, identically on every node, whether a transaction is still valid at its position in the log.

This is optimistic concurrency control, with two kinds of evidence. Versions record which entry last changed a table or
row (versions.py). Hashes of the rows as the transaction saw them guard against a database that has diverged.

Everything here runs in the connection's thread, inside its transaction.

Rules: apply results, reads before writes, certification.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple

import msgspec

from raftlog.apply.transactions.versions import BaseVersions
from raftlog.apply.transactions.write_set import KeyOrigin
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
    DUPLICATE_COMMAND = 8  # PostgreSQL: the transaction is that of a command which has already run


class ApplyResult(NamedTuple):
    """`reason` is a message that names the table and key. `first_key` is the first key that the entry assigned."""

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


def check_unchanged_since(
    versions: BaseVersions,
    base: int,
    read_tables: Iterable[str],
    rows: Iterable[tuple[str, tuple[Any, ...]]],
    written: Iterable[str],
) -> None:
    """Raise Refused if a table that was read, the schema of one that was written, or a row changed after `base`."""
    read_tables, by_table = list(read_tables), _by_table(rows)
    changed = versions.may_have_changed({*read_tables, *by_table}, base)
    reason = ""
    conflicting: set[str] = set()
    for name in filter(changed.__contains__, read_tables):
        found = versions.table(name)
        if max(found.changed, found.schema_changed) > base:
            reason = reason or f"table {name}, which it read, changed after entry {base}"
            conflicting.add(name)
    for name in written if versions.positions().last_schema > base else ():
        if versions.table(name).schema_changed > base:
            reason = reason or f"the schema of table {name} changed after entry {base}"
    for name, keys in by_table.items():
        if name in changed and (newest := versions.newest_row(name, keys, base)) > base:
            what = "many rows of" if versions.table(name).all_rows == newest else "a row that it read or wrote in"
            reason = reason or f"{what} table {name} changed after entry {base}"
            conflicting.add(name)
    if reason:
        refused = Refused(ApplyStatus.CONFLICT, reason)
        refused.apply_result = refused.apply_result._replace(tables=tuple(sorted(conflicting)))
        raise refused


def check_keys_in_order(versions: BaseVersions, origin: KeyOrigin, counter: Callable[[str], int]) -> None:
    """Raise Refused if the keys may be duplicates, or lower than one that the table has (rule: keys in order)."""
    found = versions.table(origin.table)
    if found.schema_changed > origin.base:  # that restarts the sequence, which may give the same keys to others
        raise Refused(ApplyStatus.CONFLICT, f"table {origin.table} was altered after key {origin.lowest} was allocated")
    is_only_source = origin.term and found.key_term == origin.term and found.other_keys <= origin.base
    if not is_only_source and origin.lowest <= counter(origin.table):
        raise Refused(ApplyStatus.CONFLICT, f"table {origin.table} has passed key {origin.lowest} in the meantime")


def _by_table(rows: Iterable[tuple[str, tuple[Any, ...]]]) -> dict[str, list[tuple[Any, ...]]]:
    found: dict[str, list[tuple[Any, ...]]] = {}
    for name, key in rows:
        found.setdefault(name, []).append(key)
    return found
