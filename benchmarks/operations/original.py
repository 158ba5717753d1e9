"""The stock database, of which each turn gets a copy."""

import json
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

from benchmarks.adopted import SERVER
from benchmarks.large.remote import Client

SETTINGS: Final = "benchmarks.operations.shop.settings"
APPLICATION: Final = "benchmarks.operations.shop.client"


class Original(NamedTuple):
    directory: str  # has the SQLite file
    database: str  # the name on PostgreSQL, or ""
    rows: int  # as the application counts them
    megabytes: float


def run_on_server(sql: str) -> Any:
    """Return the first value of the result, if there is one."""
    import psycopg

    with psycopg.connect(host=SERVER["HOST"], user=SERVER["USER"], dbname="postgres", autocommit=True) as server:
        cursor = server.execute(sql.encode())
        return cursor.fetchall()[0][0] if cursor.description else None


@contextmanager
def server_database(suffix: str, template: str = "template0") -> Iterator[str]:
    name = f"raftlog_bench_{os.getpid()}_{suffix}"
    run_on_server(f"CREATE DATABASE {name} TEMPLATE {template} STRATEGY FILE_COPY")
    try:
        yield name
    finally:
        run_on_server(f"DROP DATABASE {name} WITH (FORCE)")


def create_original(stack: ExitStack, directory: Path, kind: str, size: int) -> Original:
    """Create a stock database and fill it with `size` megabytes. Closing `stack` drops a PostgreSQL database."""
    directory.mkdir()
    name = stack.enter_context(server_database("original")) if kind == "postgresql" else ""
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(directory / "db.sqlite3")}
    if name:
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": name, **SERVER}
    environment = os.environ | {"DJANGO_SETTINGS_MODULE": SETTINGS, "RAFTLOG_BENCH_DATABASE": json.dumps(database)}
    with Client(environment, module=APPLICATION) as application:
        application.call("fill", size)
        rows = application.call("count")
    in_files = sum(path.stat().st_size for path in directory.rglob("*"))
    on_server = run_on_server(f"SELECT pg_database_size('{name}')") if name else 0
    return Original(str(directory), name, rows, (in_files + on_server) / 1e6)
