"""Describes the project's objects by name, so that hosts can compare them (rule: same definitions).

The *inventory* lists the objects with a version for each. A transaction reads the whole inventory once, and around each
schema statement only the part that may have changed. The objects that the statement has changed are then described.
Their digests go into the entry, and a host that repeats the statement must arrive at the same ones.

A host that has installed a snapshot has parsed the text of each definition again, after which PostgreSQL may print the
definition with other casts, parentheses and aliases. A digest therefore leaves those details out. Another major version
prints definitions differently, so only the names are compared with such a server.

Everything runs in the caller's thread and transaction.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from hashlib import blake2b
from typing import Any, Final, NamedTuple

import msgspec
import psycopg

from raftlog.apply.transactions.table_schema import OWN_TABLES_SQL
from raftlog.backends.postgresql.catalog.computed import UNFINISHED_INDEX
from raftlog.backends.postgresql.catalog.settings import query
from raftlog.backends.postgresql.catalog.table_schema import OWN_TRIGGERS_SQL
from raftlog.backends.postgresql.sql.row_text import CANONICAL
from raftlog.sql.files import load_sql

DROPPED: Final = b""  # in place of a digest

_RARE_CATALOGS: Final = (
    *("pg_cast", "pg_collation", "pg_conversion", "pg_event_trigger", "pg_foreign_data_wrapper", "pg_foreign_server"),
    *("pg_operator", "pg_opclass", "pg_opfamily", "pg_ts_config", "pg_ts_dict"),
)
_SETTINGS: Final = CANONICAL | {"quote_all_identifiers": "off", "standard_conforming_strings": "on", "jit": "off"}
_SQL: Final = load_sql(
    __name__,
    own_table_names=OWN_TABLES_SQL,
    own_trigger_names=OWN_TRIGGERS_SQL,
    unfinished_prefix=UNFINISHED_INDEX,
    rare_objects=" UNION ALL ".join(f"SELECT tableoid AS catalog, oid, xmin FROM {name}" for name in _RARE_CATALOGS),
    options=" ".join(f"SET {name} = '{value}'" for name, value in _SETTINGS.items() if name != "search_path")
    + " SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_nestloop = off",
)
FUNCTIONS: Final = tuple(sql for name, sql in _SQL.items() if name.endswith("_function"))

_CAST: Final = r"::(?:[a-z_0-9. ]|\"[^\"]*\")+(?:\(\d+(?:,\d+)?\)[a-z ]*)?"
_ALIAS: Final = r" AS (?:\"[^\"]*\"|[a-z_0-9]+)"
_VARIES_AFTER_RESTORE: Final = re.compile(rf"{_CAST}|{_ALIAS}|[][()'\s]")


class _Object(msgspec.Struct, array_like=True, gc=False):
    oid: int
    name: str  # such as "column public.shop_order.total"
    version: str
    is_own: bool  # whether the current transaction has written its catalog row


# By a key that identifies the object, or a part of it, on this server.
Inventory = dict[str, _Object]

_decode_inventory: Final = msgspec.json.Decoder(Inventory).decode


def inventory(cursor: psycopg.Cursor[Any]) -> Inventory:
    return _read_inventory(cursor, None, [])


def _read_inventory(cursor: psycopg.Cursor[Any], since: str | None, locked: Collection[int]) -> Inventory:
    """Return the objects whose OIDs are `locked`, and the ones that transaction `since` or a later one has written."""
    ((encoded,),) = query(cursor, "SELECT raftlog.inventory(%s::xid, %s::oid[])", since, list(locked))
    return _decode_inventory(encoded or "{}")


def own_locks(cursor: psycopg.Cursor[Any]) -> dict[int, list[str]]:
    """Return the modes of the transaction's locks, by the OID of the relation or other object."""
    return dict(query(cursor, _SQL["own_locks"]))


def own_objects(cursor: psycopg.Cursor[Any]) -> set[tuple[int, str]]:
    """Return raftlog's own tables, sequences and functions. One that is dropped, moved or altered leaves this set."""
    return set(query(cursor, _SQL["own_objects"]))


def major_version(cursor: psycopg.Cursor[Any]) -> int:
    return cursor.connection.pgconn.server_version // 10_000


def digest(definition: str | None) -> bytes:
    if definition is None:
        return DROPPED
    return blake2b(_VARIES_AFTER_RESTORE.sub("", definition).encode(), digest_size=8).digest()


def digests(definitions: Mapping[str, str | None]) -> dict[str, bytes]:
    return {name: digest(definition) for name, definition in definitions.items()}


def describe(cursor: psycopg.Cursor[Any], objects: Inventory) -> dict[str, str]:
    """Return the definitions of these objects by name."""
    if not objects:
        return {}
    rows = query(
        cursor, "SELECT * FROM raftlog.definitions(%s::oid[])", sorted({each.oid for each in objects.values()})
    )
    return {objects[key].name: definition or "" for key, definition in rows if key in objects}


def written_by_transaction(cursor: psycopg.Cursor[Any]) -> dict[str, str]:
    """Return the definitions of all objects that the transaction has created or altered so far."""
    recent = _read_inventory(cursor, _oldest_open_transaction(cursor), [])
    return describe(cursor, {key: each for key, each in recent.items() if each.is_own})


def _oldest_open_transaction(cursor: psycopg.Cursor[Any]) -> str:
    ((xid,),) = query(cursor, _SQL["oldest_open_transaction"])
    return str(xid)


class _Recent(NamedTuple):
    """The objects that any transaction has written since a Tracker was created, and those that this one has locked."""

    objects: Inventory
    locked: Collection[int]


class Tracker:
    """Finds what each schema statement of one transaction changes. Create this before the first of them.

    Other transactions may change objects at the same time. This one has written the catalog rows of its own objects,
    and holds a lock on the ones that it has dropped. A rollback to a savepoint undoes both, so the tracker needs no
    notice of one.
    """

    def __init__(self, cursor: psycopg.Cursor[Any]) -> None:
        self._cursor = cursor
        self._since = _oldest_open_transaction(cursor)
        self._original: dict[int, Inventory] = defaultdict(dict)  # by OID
        for key, each in inventory(cursor).items():
            self._original[each.oid][key] = each
        self._before = _Recent({}, ())  # as of the last before_statement()

    def before_statement(self) -> None:
        self._before = self._read_recent()

    def changed(self) -> dict[str, str | None]:
        """Return the definitions that the statement has changed, by name, with None for a dropped object."""
        after = self._read_recent()
        before = self._objects_before({*after.locked, *(each.oid for each in after.objects.values())})
        dropped = {each.name for key, each in before.items() if key not in after.objects and each.oid in after.locked}
        described = {
            key: each
            for key, each in after.objects.items()
            # Another object may have a dropped one's name now.
            if each.name in dropped or (each.is_own and (key not in before or before[key].version != each.version))
        }
        return dict.fromkeys(dropped) | describe(self._cursor, described)

    def differences(self, expected: Mapping[str, bytes], expected_major: int) -> list[str]:
        """Describe each difference between what a repeated statement has done and the primary's digests."""
        cursor = self._cursor
        found = digests(self.changed())
        if unchanged := expected.keys() - found.keys():
            # An object may have been here before, or may differ in ways that made the statement skip the object.
            found |= digests(
                describe(cursor, {k: each for k, each in inventory(cursor).items() if each.name in unchanged})
            )
        if expected_major != major_version(cursor):
            earlier_names = {each.name for each in self._objects_before(self._original).values()}
            return list(_other_names(found, expected, earlier_names))
        return [
            _sentence(name, found.get(name, DROPPED), expected.get(name))
            for name in _in_order(found, expected)
            if found.get(name, DROPPED) != expected.get(name)
        ]

    def _read_recent(self) -> _Recent:
        locked = own_locks(self._cursor)
        return _Recent(_read_inventory(self._cursor, self._since, locked), locked)

    def _objects_before(self, oids: Iterable[int]) -> Inventory:
        """Return at least the objects with these OIDs, as they were before the statement."""
        original = (self._original.get(oid, {}) for oid in oids if oid not in self._before.locked)
        return {key: each for objects in original for key, each in objects.items()} | self._before.objects


def _in_order(found: Mapping[str, bytes], expected: Mapping[str, bytes]) -> list[str]:
    """A table's name is shorter than the names of its parts, so the likely cause comes first."""
    return sorted(found.keys() | expected.keys(), key=lambda name: (len(name), name))


def _other_names(found: Mapping[str, bytes], expected: Mapping[str, bytes], earlier: Collection[str]) -> Iterator[str]:
    """Describe the objects that exist on only one of the two servers."""
    for name in _in_order(found, expected):
        exists_here = found.get(name, DROPPED) != DROPPED
        exists_there = expected[name] != DROPPED if name in expected else name in earlier
        if exists_here != exists_there:
            yield _sentence(name, found.get(name, DROPPED), expected.get(name))


def _sentence(name: str, here: bytes, on_primary: bytes | None) -> str:
    """`on_primary` is None if the statement has not changed the object there."""
    if here == DROPPED:
        return f"{name} is missing here"
    if on_primary is None:
        return f"{name} was created or changed only here"
    return f"{name} was not dropped here" if on_primary == DROPPED else f"{name} has another definition here"
