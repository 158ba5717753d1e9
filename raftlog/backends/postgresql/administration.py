"""Inspects, adopts and empties a PostgreSQL database. apply.administration.Administration documents the methods."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from django.db import DatabaseError, transaction
from psycopg.errors import InsufficientPrivilege

from raftlog.apply.administration import Administration, Query
from raftlog.apply.port import port_of
from raftlog.apply.transactions.fingerprint import EMPTY
from raftlog.apply.transactions.table_schema import OWN_TABLES_SQL
from raftlog.backends.postgresql.apply import replaced
from raftlog.backends.postgresql.catalog.table_schema import IS_UNLOGGED
from raftlog.backends.postgresql.connecting.side import connected
from raftlog.backends.postgresql.gate.gate import Gate
from raftlog.backends.postgresql.own_objects.setup import SUSPEND_EVENT_TRIGGERS
from raftlog.backends.postgresql.schema.roles import problems_of_this_host
from raftlog.backends.postgresql.snapshot import extension_tables, privileges
from raftlog.backends.postgresql.snapshot.database import OBJECTS_WITHOUT_SCHEMA, dump
from raftlog.backends.postgresql.sql.rewriting import restore_definitions
from raftlog.raft.log.access import make_directories
from raftlog.snapshots.file import rename_durably
from raftlog.snapshots.progress import Progress, ignore_progress
from raftlog.sql.files import load_sql

_SQL: Final = load_sql(
    __name__, own_table_names=OWN_TABLES_SQL, is_unlogged=IS_UNLOGGED, objects_without_schema=OBJECTS_WITHOUT_SCHEMA
)
_HAS_PG_CRON: Final = "SELECT FROM pg_extension WHERE extname = 'pg_cron'"
_PG_CRON: Final = (
    "pg_cron is installed in the replicated database, where its scheduler may not write, so its jobs would not run. "
    "Install it in another database of each server instead, and use cron.schedule_in_database()."
)


class DatabaseAdministration(Administration):
    dialect = {
        "bytes": "bytea",
        "key": "bigint",
        "options": "",
        "empty": f"decode('{EMPTY.hex()}', 'hex')",
        "row_key": "applied_index",
    }

    @contextmanager
    def querying(self, *, connect_timeout: int | None = None) -> Iterator[Query]:
        overrides = {"connect_timeout": connect_timeout} if connect_timeout else {}
        with self.connection.wrap_database_errors, connected(self.alias, **overrides) as raw:
            yield lambda sql: raw.execute(sql.encode()).fetchall()

    def project_tables(self, query: Query) -> list[tuple[str, str]]:
        return [(schema, name) for schema, name in query(_SQL["project_tables"])]

    def own_schemas(self, query: Query) -> list[str]:
        return [schema for (schema,) in query(_SQL["own_schemas"])]

    def has_table(self, name: str) -> bool:
        with self.connection.cursor() as cursor:
            cursor.execute("SELECT to_regclass(%s) IS NOT NULL", [name])
            return bool(cursor.fetchone()[0])

    def check_integrity(self) -> tuple[str, list[str]]:
        """Report the server's checksum failures, and check every B-tree index if amcheck is installed."""
        problems = []
        with self.connection.cursor() as cursor:
            cursor.execute("SELECT checksum_failures FROM pg_stat_database WHERE datname = current_database()")
            (failures,) = cursor.fetchone()
            if failures:
                problems.append(f"the server counted {failures} blocks with a wrong checksum")
            cursor.execute("SELECT 1 FROM pg_extension WHERE extname = 'amcheck'")
            if cursor.fetchone() is None:
                checked = "no checksum failures; indexes were not checked (that requires CREATE EXTENSION amcheck)"
                return checked, problems
            cursor.execute(_SQL["btree_indexes"])
            indexes = [name for (name,) in cursor.fetchall()]
            for name in indexes:
                try:
                    cursor.execute("SELECT bt_index_check(%s::regclass, true)", [name])
                except DatabaseError as error:
                    problems.append(f"index {name}: {error}")
        return f"no checksum failures; {len(indexes)} indexes agree with their tables", problems

    def commits_after_position(self, query: Query) -> int:
        if not query("SELECT WHERE to_regclass('raftlog.markers') IS NOT NULL"):
            return 0
        return int(query("SELECT count(*) FROM raftlog.markers")[0][0])

    def blocking_sessions(self, pids: list[str]) -> dict[str, list[str]]:
        """Return the process IDs of the sessions that block each of these sessions on the primary's server.

        The query runs in a transaction, so that it is sent to that server.
        """
        with transaction.atomic(self.alias), self.connection.cursor() as cursor:
            cursor.execute("SELECT pid::text, pg_blocking_pids(pid)::text[] FROM unnest(%s::int[]) AS pid", [pids])
            return dict(cursor.fetchall())

    def setup_problems(self) -> list[tuple[str, str]]:
        problems = []
        role_problems = self._role_problems()
        with self.querying() as query:
            if query("SHOW track_counts") != [("on",)]:
                remedy = "It is off, so writes cannot be verified. Set it to on in postgresql.conf."
                problems.append(("track_counts", remedy))
            for (role,) in query(_SQL["role_without_privilege"]):
                remedy = f"As a superuser, run: GRANT SET ON PARAMETER session_replication_role TO {role}"
                problems.append(("privilege", remedy))
            if query(_HAS_PG_CRON):
                problems.append(("pg_cron", _PG_CRON))
        return problems + [("privilege", problem) for problem in role_problems]

    def _role_problems(self) -> list[str]:
        with self.connection.wrap_database_errors:
            return problems_of_this_host(self.alias)

    def adoption_problem(self) -> str:
        with self.querying() as query:
            unlogged = sorted(name for (name,) in query(_SQL["unlogged_relations"]))
            if query(_HAS_PG_CRON):
                return _PG_CRON
        if unlogged:
            return (
                f"raftlog cannot replicate {', '.join(unlogged)}, which would be emptied on a host that crashes. "
                "Run `ALTER TABLE … SET LOGGED` on each."
            )
        problems = self._role_problems()
        return "\n".join([*problems, "The other hosts need the same."]) if problems else ""

    def prepare_adoption(self) -> None:
        """Do nothing, because the server, not raftlog, decides who may use the database."""

    def allow_writes(self) -> None:
        self.connection.cursor().execute("SET default_transaction_read_only = off")

    def drop_own_objects(self, statements: Sequence[str]) -> None:
        with self.connection.wrap_database_errors, connected(self.alias) as raw:
            Gate(raw).close()
            with raw.transaction():
                restore_definitions(raw.cursor())
                raw.execute("DROP SCHEMA IF EXISTS raftlog CASCADE")  # the triggers go with their functions
                raw.execute("; ".join(statements).encode())

    def move_aside(self, data_dir: Path, stamp: str) -> list[str]:
        """Dump the database, and then atomically remove raftlog's schema and whatever the log will create again."""
        self.connection.close()
        with self.connection.wrap_database_errors, connected(self.alias) as raw:
            replaced.drop(raw)
            found = raw.execute(_SQL["tables_and_views"].encode()).fetchall()
            if not found:
                return []
            port_of(self.connection).end_transactions(raw)  # a prepared one would keep its locks forever
            target = self._dump(data_dir, stamp)
            others = raw.execute(_SQL["objects_from_entries"].encode()).fetchall()
            with raw.transaction():
                raw.execute(SUSPEND_EVENT_TRIGGERS)
                replaced.move_relations(raw, found)
                replaced.exclude_readers(raw)
                for kind, name in found:
                    raw.execute(f"DROP {kind} IF EXISTS {name} CASCADE".encode())
                for kind, name in others:
                    # The node may drop everything that an entry has created.
                    with suppress(InsufficientPrivilege), raw.transaction():
                        raw.execute(f"DROP {kind.removesuffix(' object')} IF EXISTS {name} CASCADE".encode())
                raw.execute("DROP SCHEMA IF EXISTS raftlog CASCADE")
                extension_tables.reset(raw)
                privileges.reset_default_privileges(raw)
            replaced.drop(raw)
        dropped = f"{len(found)} tables and views of DATABASES[{self.alias!r}]"
        return [f"{dropped} are now in {target} (restore them with pg_restore)"]

    def preserve(self, data_dir: Path, stamp: str, on_progress: Progress) -> list[str]:
        with self.querying() as query:
            if not self.project_tables(query):
                return []
        target = self._dump(data_dir, stamp, on_progress)
        return [f"a copy of DATABASES[{self.alias!r}] is now in {target} (restore it with pg_restore)"]

    def _dump(self, data_dir: Path, stamp: str, on_progress: Progress = ignore_progress) -> Path:
        """Dump the database into a file beside the data directory, and return the file's path."""
        name = Path(str(self.connection.settings_dict["NAME"])).name
        target = data_dir.absolute().with_name(f"{name}.before-{stamp}.dump")
        make_directories(target.parent)
        part = target.with_suffix(".part")  # an interrupted dump must not look like a complete one
        try:
            dump(self.alias, part, on_progress)
        except BaseException:
            with suppress(OSError):
                part.unlink()  # it may have filled the disk, and the next attempt uses another name
            raise
        rename_durably(part, target)
        return target
