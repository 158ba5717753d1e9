"""Loads the SQL of pg_dump through an open transaction, so that the caller decides whether to commit.

The dump is adapted in four ways. Settings and privileges that only a newer server knows are skipped. Existing schemas
and extensions are kept. Rows are loaded even if a constraint rejects them by now (rule: repeated checks). Finally, the
project's schemas stay visible to functions, because pg_dump clears `search_path`, which breaks any CHECK, index or
generated column whose function calls another by an unqualified name.
"""

import contextlib
import gzip
import io
import re
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import IO, Any, Final, NamedTuple, cast

import psycopg

from raftlog.backends.postgresql.apply import check_constraints
from raftlog.backends.postgresql.apply.copying import copying_into
from raftlog.backends.postgresql.apply.materialized_views import populated_views, refilling
from raftlog.backends.postgresql.catalog.computed import SEARCH_EVERY_SCHEMA
from raftlog.backends.postgresql.own_objects.setup import SET_CANONICAL
from raftlog.backends.postgresql.snapshot import populating, privileges
from raftlog.snapshots.progress import Progress
from raftlog.sql.files import load_sql
from raftlog.sql.tokens import TokenKind, Words, postgresql_tokens

COPY_BYTES: Final = 256 << 10
PREAMBLE: Final = "PREAMBLE"  # the type of what precedes pg_dump's first object
EXTENSION_ROWS: Final = "rows of an extension"  # the name in the headings that extension_tables.py writes
_VIEW_ROWS: Final = "rows of a materialized view"  # the same for write_view_rows()

# The comment that pg_dump prints before each object.
_HEADING: Final = re.compile(rb"-- (?:Data for )?Name: (?P<name>.*); Type: (?P<type>[A-Z ]+); Schema: .*; Owner: ")
_COPY_END: Final = b" FROM stdin;\n"
_END_OF_ROWS: Final = b"\\.\n"
_SETTING: Final = re.compile(rb"SET (\w+) = .*;\n")
_SETVAL: Final = re.compile(rb"SELECT pg_catalog\.setval\('((?:[^']|'')*)', (-?\d+), (true|false)\);")
_SQL: Final = load_sql(__name__)


class _DumpObject(NamedTuple):
    """One section of a dump, from its heading to the next."""

    kind: bytes  # pg_dump's type, such as TABLE or TABLE DATA
    name: bytes
    sql: bytes


def heading(name: str, kind: str) -> bytes:
    """Return the comment that begins an object of the dump."""
    return f"-- Name: {name}; Type: {kind}; Schema: -; Owner: -\n".encode()


def write_view_rows(connection: psycopg.Connection[Any], file: IO[bytes]) -> None:
    """Append the rows of each materialized view to a dump. This changes the settings of the caller's transaction."""
    connection.execute(SET_CANONICAL.encode())
    connection.execute(SEARCH_EVERY_SCHEMA)  # as when they are loaded
    with gzip.GzipFile(filename="", mode="wb", compresslevel=1, fileobj=file, mtime=0) as dump:
        for view in populated_views(connection):
            dump.write(heading(_VIEW_ROWS, "TABLE DATA") + f"COPY {view}".encode() + _COPY_END)
            with connection.cursor() as cursor, cursor.copy(f"COPY (TABLE {view}) TO STDOUT".encode()) as copy:
                dump.writelines(copy)
            dump.write(_END_OF_ROWS)
    file.flush()


@contextlib.contextmanager
def load(
    connection: psycopg.Connection[Any], path: Path, size: int, on_progress: Progress, project_role: str
) -> Iterator[None]:
    """Run the dump in the first `size` bytes of `path`. Functions keep their `search_path` until the block ends."""
    privileges.prepare(connection)
    are_schemas_open = True
    with path.open("rb") as file, _decompressed(file, size) as dump, contextlib.ExitStack() as until_loaded:
        copy_rows = partial(_copy_rows, dump, lambda: on_progress(file.tell(), size))
        has_begun_project_rows = False
        views: set[str] = set()  # the materialized ones that have rows in the dump
        functions: list[str] = []  # the ones that have a search_path only while the dump is loaded
        for kind, name, sql in _objects(dump):
            if kind == PREAMBLE.encode():
                _run_preamble(connection, sql)
            elif kind in (b"ACL", b"DEFAULT ACL"):  # they follow the objects and their owners
                if are_schemas_open:
                    privileges.reset_schemas(connection)
                    are_schemas_open = False
                privileges.restore_grants(connection, sql)
            elif name == _VIEW_ROWS.encode() and sql.endswith(_COPY_END):
                view = sql.removeprefix(b"COPY ").removesuffix(_COPY_END).decode()
                views.add(view)
                _fill_view(connection, view, dump, copy_rows)
            elif kind == b"TABLE DATA" and sql.endswith(_COPY_END):
                if not has_begun_project_rows and name != EXTENSION_ROWS.encode():
                    has_begun_project_rows = True
                    # From PostgreSQL 17 on, CREATE INDEX and ANALYZE ignore the session's search path, so the functions
                    # that they may call need one of their own.
                    functions = [function for (function,) in connection.execute(_SQL["functions_without_path"])]
                    _alter_functions(connection, functions, "SET search_path FROM CURRENT")
                    tables = [oid for (oid,) in connection.execute(_SQL["project_tables"])]
                    populating.populate_all(connection, tables)
                    until_loaded.enter_context(check_constraints.suspended(connection.cursor(), tables))
                with connection.cursor() as cursor, _copying(cursor, sql.decode()) as copy:
                    copy_rows(copy)
            else:
                _create(connection, kind, name, sql, project_role)
    populating.keep_only(connection, views)
    if are_schemas_open:
        privileges.reset_schemas(connection)
    yield
    _alter_functions(connection, functions, "RESET search_path")
    connection.execute("RESET search_path")


def sequence_positions(path: Path, size: int, on_view: Callable[[str], None]) -> Iterator[tuple[str, int, bool]]:
    """Yield the name, last value and is_called of each sequence of the dump in the first `size` bytes of `path`.

    `on_view` gets the definition of each view.
    """
    with path.open("rb") as file, _decompressed(file, size) as dump:
        for kind, _, sql in _objects(dump):
            if kind == b"TABLE DATA" and sql.endswith(_COPY_END):
                _skip_rows(dump)
            elif kind == b"VIEW":
                on_view(sql.decode())
            elif kind == b"SEQUENCE SET":
                for name, last, is_called in _SETVAL.findall(sql):
                    yield name.decode().replace("''", "'"), int(last), is_called == b"true"


def _decompressed(file: IO[bytes], size: int) -> io.BufferedReader[Any]:
    return io.BufferedReader(gzip.open(cast(IO[bytes], PartReader(file, 0, size))), COPY_BYTES)


def _copying(cursor: psycopg.Cursor[Any], sql: str) -> contextlib.AbstractContextManager[psycopg.Copy]:
    """Begin the COPY with which `sql` ends."""
    words = Words(postgresql_tokens(sql))
    start = words.find(("COPY",))
    schema, table, source = words.tokens[start + 1], words.tokens[start + 3], words.tokens[-3]  # FROM stdin;
    if start:
        cursor.execute(sql[: words.tokens[start].start].encode())
    return copying_into(cursor, sql[schema.start : table.stop], sql[table.stop : source.start])


def _copy_rows(dump: io.BufferedReader[Any], on_block: Callable[[], object], copy: psycopg.Copy) -> None:
    for block in _rows(dump):
        copy.write(block)
        on_block()


def _fill_view(
    connection: psycopg.Connection[Any],
    view: str,
    dump: io.BufferedReader[Any],
    copy_rows: Callable[[psycopg.Copy], None],
) -> None:
    connection.execute(SET_CANONICAL.encode())
    if not populating.ensure_populated(connection, view):
        _skip_rows(dump)
        return
    with connection.cursor() as cursor, refilling(cursor, view) as copy:
        copy_rows(copy)


def _skip_rows(dump: io.BufferedReader[Any]) -> None:
    for _ in _rows(dump):
        pass


def _create(connection: psycopg.Connection[Any], kind: bytes, name: bytes, sql: bytes, project_role: str) -> None:
    if kind == b"SCHEMA":
        sql = sql.replace(b"CREATE SCHEMA", b"CREATE SCHEMA IF NOT EXISTS", 1)
        if name == b"public":
            privileges.restore_public_schema(connection, sql)
        else:
            connection.execute(sql)
        privileges.open_schemas(connection)
        connection.execute(SEARCH_EVERY_SCHEMA)
    elif kind == b"EVENT TRIGGER":  # the rest of the installation must not fire it
        connection.execute("SET LOCAL session_replication_role = replica")
        connection.execute(sql)
    elif kind == b"CHECK CONSTRAINT":  # the constraint follows the rows if it is NOT VALID, or depends on its table
        check_constraints.run_statement(
            connection.cursor(), sql.decode(), lambda text: connection.execute(text.encode())
        )
    elif kind == b"FK CONSTRAINT":
        check_constraints.restore_foreign_key(connection.cursor(), sql.decode())
    elif kind == b"EXTENSION":
        privileges.create_extension(connection, sql, project_role)
    elif kind == b"COMMENT" and name.startswith(b"EXTENSION "):  # only the extension's owner may set the comment
        connection.execute(re.sub(rb"COMMENT ON EXTENSION [^']*'(?:[^']|'')*';", b"", sql, count=1))
    elif kind == b"MATERIALIZED VIEW DATA":
        populating.try_again(connection, sql)
    else:
        connection.execute(sql)


def _objects(dump: Iterable[bytes]) -> Iterator[_DumpObject]:
    """Split a dump at its headings. If an object's SQL ends with a COPY, the caller must read the rows from `dump`."""
    kind = PREAMBLE.encode()
    name = b""
    unrestrict = b""
    lines: list[bytes] = []
    for line in dump:
        heading = _HEADING.match(line)
        if heading and not _is_in_quotes(sql := b"".join(lines)):  # a function's body may quote such a comment
            yield _DumpObject(kind, name, sql)
            kind = heading["type"]
            name = heading["name"]
            lines = []
        elif kind == PREAMBLE.encode() and line.startswith(b"\\restrict "):
            # This line and the matching one at the end of the dump are commands for psql, so both are left out.
            unrestrict = line.replace(b"\\", b"\\un", 1)
        elif kind == b"TABLE DATA" and line.endswith(_COPY_END):
            yield _DumpObject(kind, name, b"".join([*lines, line]))
            lines = []
        elif line != unrestrict:
            lines.append(line)
    yield _DumpObject(kind, name, b"".join(lines))


def _is_in_quotes(sql: bytes) -> bool:
    """Return whether the text ends inside a string or function body, whose opening quote is then a lone token."""
    text = re.sub(r"\$\d+", "", sql.decode())  # parameters in a body that is not quoted (BEGIN ATOMIC)
    return any(token.kind == TokenKind.OTHER and token.text in "'$\"" for token in postgresql_tokens(text))


def _run_preamble(connection: psycopg.Connection[Any], sql: bytes) -> None:
    known = {name.encode() for (name,) in connection.execute("SELECT lower(name) FROM pg_settings")}
    connection.execute(_SETTING.sub(lambda setting: setting[0] if setting[1].lower() in known else b"", sql))
    connection.execute(SEARCH_EVERY_SCHEMA)


def _alter_functions(connection: psycopg.Connection[Any], functions: list[str], action: str) -> None:
    for function in functions:
        connection.execute(f"ALTER FUNCTION {function} {action}".encode())


def _rows(dump: io.BufferedReader[Any]) -> Iterator[bytes]:
    """Yield the rows of one COPY in blocks of whole lines, up to the line that ends it."""
    while (line := dump.readline()) not in (_END_OF_ROWS, b""):
        buffered = b"\n" + dump.peek()
        end = buffered.find(b"\n" + _END_OF_ROWS)
        yield line + dump.read(end if end >= 0 else buffered.rfind(b"\n"))


class PartReader(io.RawIOBase):
    """A stream over `size` bytes of a file, starting at `offset`."""

    def __init__(self, file: IO[bytes], offset: int, size: int) -> None:
        self._file = file
        self._end = file.seek(offset) + size

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: bytearray) -> int:  # type: ignore[override]
        data = self._file.read(min(len(buffer), self._end - self._file.tell()))
        buffer[: len(data)] = data
        return len(data)
