"""The parent process sets environment variables. The settings follow from them."""

import os
import zlib
from pathlib import Path
from typing import Any

from suite_child import postgresql
from suite_child.contents import SqliteFile

ENGINE = os.environ.get("SUITE_ENGINE", "stock")  # or "raftlog"
VENDOR = os.environ.get("SUITE_VENDOR", "sqlite3")
LOG = os.environ.get("SUITE_LOG", "nodes")  # or "inline", "processes"
DIRECTORY = Path(os.environ.get("SUITE_DIRECTORY", "."))
IN_MEMORY = os.environ.get("SUITE_MEMORY") == "1"
NODES = ("a", "b", "c")
# Nobody needs the databases after the run, so that SQLite need not wait for the disk.
SQLITE_OPTIONS = {"init_command": "PRAGMA synchronous = OFF"}


def engine() -> str:
    return f"django.db.backends.{VENDOR}" if ENGINE == "stock" else f"raftlog.backends.{VENDOR}"


def databases(*aliases: str) -> dict[str, dict[str, Any]]:
    """DATABASES of the test process."""
    return {alias: database(engine(), alias) for alias in aliases}


def database(engine: str, alias: str) -> dict[str, Any]:
    if VENDOR == "postgresql":
        return {"ENGINE": engine, "NAME": postgresql.DATABASE, "TEST": {"NAME": test_name(alias)}, **postgresql.SERVER}
    if IN_MEMORY:
        return {"ENGINE": engine}
    name = DIRECTORY / f"{alias}.sqlite3"
    return {"ENGINE": engine, "NAME": name, "OPTIONS": SQLITE_OPTIONS, "TEST": {"NAME": test_name(alias)}}


def test_name(alias: str) -> str:
    """NAME of the test database. The default alias uses the database of node a."""
    return node_database("a") if alias == "default" else database_name(alias)


def node_database(node: str) -> str:
    """NAME of a node's database."""
    return database_name(f"node-{node}")


def database_name(words: str) -> str:
    if VENDOR == "postgresql":
        return f"suite-{zlib.crc32(str(DIRECTORY).encode()):08x}-{words}"
    return str(DIRECTORY / f"{words}.sqlite3")


def look_at(database: str) -> SqliteFile | postgresql.PostgresqlDatabase:
    """Open an existing database by its NAME, to read it from outside."""
    return postgresql.PostgresqlDatabase(database) if VENDOR == "postgresql" else SqliteFile(database)


def node_directory(node: str) -> Path:
    """The directory of a node's log."""
    directory = DIRECTORY / node
    directory.mkdir(exist_ok=True)
    return directory / "raft"


# The time-outs are long, because the machine does other things, too. Only node processes use the addresses.
RAFTLOG = {
    "CLUSTER": "suite",
    "NODE_ID": "a",
    "DATA_DIR": str(DIRECTORY / "a" / "raft"),
    "MEMBERS": {name: f"ws://127.0.0.1:{number}" for number, name in enumerate(NODES, 1)},
    "SECRET_KEYS": ["of a cluster that lives as long as one run of tests"],
    "PROPOSAL_TIMEOUT": 120,
    "ELECTION_TIMEOUT": 2.0,
}
