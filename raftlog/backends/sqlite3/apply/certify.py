"""Certification decides, identically on every node, whether a transaction is still valid at its position in the log.

This is optimistic concurrency control, with two kinds of evidence. Versions record which entry last changed a table or
row (versions.py). Hashes of the rows as the transaction saw them guard against a database that has diverged.

Everything here runs in the connection's thread, inside its transaction.

Rules: reads before writes, certification.
"""

from collections.abc import Callable, Iterable
from typing import Any

from raftlog.apply.transactions.results import ApplyStatus, Refused
from raftlog.apply.transactions.write_set import KeyOrigin
from raftlog.backends.sqlite3.apply.versions import Versions


def check_unchanged_since(
    versions: Versions,
    base: int,
    read_tables: Iterable[str],
    rows: Iterable[tuple[str, tuple[Any, ...]]],
    written: Iterable[str],
) -> None:
    """Raise Refused if a table that was read, the schema of one that was written, or a row changed after `base`."""
    read_tables = list(read_tables)
    keys_by_table = _by_table(rows)
    candidates = versions.may_have_changed({*read_tables, *keys_by_table}, base)

    reasons = []
    conflicting_tables = set()
    for name in read_tables:
        if name in candidates and _has_table_changed(versions, name, base):
            reasons.append(f"table {name}, which it read, changed after entry {base}")
            conflicting_tables.add(name)
    for name in _altered_since(versions, written, base):
        reasons.append(f"the schema of table {name} changed after entry {base}")
    for name, keys in keys_by_table.items():
        if name in candidates and (reason := _describe_changed_rows(versions, name, keys, base)):
            reasons.append(reason)
            conflicting_tables.add(name)

    if reasons:
        refused = Refused(ApplyStatus.CONFLICT, reasons[0])
        refused.apply_result = refused.apply_result._replace(tables=tuple(sorted(conflicting_tables)))
        raise refused


def _has_table_changed(versions: Versions, name: str, base: int) -> bool:
    found = versions.table(name)
    return max(found.changed, found.schema_changed) > base


def _altered_since(versions: Versions, tables: Iterable[str], base: int) -> list[str]:
    if versions.positions().last_schema <= base:
        return []
    return [name for name in tables if versions.table(name).schema_changed > base]


def _describe_changed_rows(versions: Versions, name: str, keys: list[tuple[Any, ...]], base: int) -> str:
    """Return the reason for a conflict on these rows of a table, or "" if none of them has changed after `base`."""
    newest = versions.newest_row(name, keys, base)
    if newest <= base:
        return ""
    if newest == versions.table(name).all_rows:
        return f"many rows of table {name} changed after entry {base}"
    return f"a row that it read or wrote in table {name} changed after entry {base}"


def check_keys_in_order(versions: Versions, origin: KeyOrigin, counter: Callable[[str], int]) -> None:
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


def others_have_written(base: int) -> str:
    """Return the reason with which the entry of a sole writer is rejected if its transaction has lost the lock."""
    return f"others have written since entry {base}"
