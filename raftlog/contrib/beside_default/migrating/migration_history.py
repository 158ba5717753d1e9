"""The graph of migrations and one database's records of them, read on demand and kept for one run of `migrate`."""

from collections import defaultdict
from collections.abc import Container
from functools import cache
from typing import cast

from django.db import connections
from django.db.migrations import Migration
lazy from django.db.migrations.graph import MigrationGraph  # only `migrate` needs these
lazy from django.db.migrations.loader import MigrationLoader
lazy from django.db.migrations.recorder import MigrationRecorder

type MigrationKey = tuple[str, str]


class MigrationHistory:
    """Tells which migrations precede another, and which have run on the database `alias`.

    It serves one plan, whose migrations all have the same direction.
    """

    def __init__(self, alias: str) -> None:
        self.alias = alias
        self._graph = cache(_load_graph)
        self._returned: defaultdict[MigrationGraph, set[MigrationKey]] = defaultdict(set)
        self._applied: Container[MigrationKey] = ()
        self._has_read_records = False

    def new_predecessors(self, migration: Migration, is_backwards: bool) -> list[Migration]:
        """Return the migrations that must run before this one, in order, except those that an earlier call returned."""
        start, graph = _key_of(migration), self._graph(replace_migrations=True)
        if start not in graph.nodes:  # it was squashed, and the database has only some of the replaced migrations
            graph = self._graph(replace_migrations=False)

        def direct_predecessors(key: MigrationKey) -> list[tuple[MigrationKey, bool]]:
            node = graph.node_map[key]
            return [(each.key, False) for each in sorted(node.children if is_backwards else node.parents)]

        returned, found = self._returned[graph], []
        stack = direct_predecessors(start)
        while stack:
            key, is_expanded = stack.pop()
            if key in returned:
                continue
            if is_expanded:
                returned.add(key)
                found.append(cast(Migration, graph.nodes[key]))  # only a graph under construction has None
            else:
                stack += [(key, True), *direct_predecessors(key)]
        return found

    def has_run(self, migration: Migration, is_backwards: bool) -> bool:
        """Return whether the migration has run on the database, in this direction.

        Before it returns False, it reads the records again, because another process may be migrating that database.
        """
        if self._has_read_records and self._is_applied(migration) != is_backwards:
            return True
        self._applied = MigrationRecorder(connections[self.alias]).applied_migrations()
        self._has_read_records = True
        return self._is_applied(migration) != is_backwards

    def _is_applied(self, migration: Migration) -> bool:
        return all((app, name) in self._applied for app, name in migration.replaces or [_key_of(migration)])


def _key_of(migration: Migration) -> MigrationKey:
    return migration.app_label, migration.name


def _load_graph(*, replace_migrations: bool) -> MigrationGraph:
    graph: MigrationGraph = MigrationLoader(None, replace_migrations=replace_migrations).graph
    return graph
