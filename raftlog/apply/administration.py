"""The interface for operations on a whole database, in each engine's own SQL. port.py has those on one connection.

Each engine's `administration` module implements this interface. The interface also works with the stock ENGINE, before
a database is adopted.
"""

import importlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, ClassVar, Final

from raftlog.parts import PARTS

# Django's `vendor` -> the engine's package. They are imported on first use, because their drivers are optional.
_PACKAGES: Final = {"sqlite": "raftlog.backends.sqlite3"} | {part.vendor: part.package for part in PARTS if part.vendor}

type Query = Callable[[str], list[Any]]  # runs SQL, and returns its rows


class Administration(ABC):
    """The database of a Django connection, for that connection's thread. Methods raise Django's database errors."""

    # The words that the statements which create raftlog's tables leave open, such as {bytes} for a column's type.
    dialect: ClassVar[dict[str, str]]

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self.alias: str = connection.alias

    # Inspection

    @abstractmethod
    def querying(self, *, connect_timeout: int | None = None) -> AbstractContextManager[Query]:
        """Yield a function that runs queries on a separate connection, which changes nothing and creates no file.

        `connect_timeout` is the number of seconds to wait for a server, in place of the project's setting.
        """

    @abstractmethod
    def project_tables(self, query: Query) -> list[tuple[str, str]]:
        """Return the schema and name of each of the project's tables, sorted."""

    @abstractmethod
    def own_schemas(self, query: Query) -> list[str]:
        """Return the schemas that contain raftlog's tables, whatever the database session's search path is."""

    @abstractmethod
    def has_table(self, name: str) -> bool:
        """Return whether the Django connection itself sees a table of this name."""

    @abstractmethod
    def check_integrity(self) -> tuple[str, list[str]]:
        """Run the database's own checks. Return what was checked, and a sentence for each problem."""

    def commits_after_position(self, query: Query) -> int:
        """Count the entries whose rows the primary has committed, but not yet its applied index (PostgreSQL only)."""
        return 0

    def blocking_sessions(self, pids: list[str]) -> dict[str, list[str]]:
        """Return the sessions that block each of these sessions on the primary (PostgreSQL only)."""
        return {}

    def modules(self) -> list[str]:
        """Return the names of the modules for virtual tables that this host has (SQLite only)."""
        return []

    def setup_problems(self) -> list[tuple[str, str]]:
        """Return the subject and the remedy of each setting or privilege that the node lacks, for `raft check-host`."""
        return []

    # Adopting a database, and leaving a cluster

    def adoption_problem(self) -> str:
        """Return why the database cannot be replicated and how to fix that, or ""."""
        return ""

    @abstractmethod
    def prepare_adoption(self) -> None:
        """Prepare a database for adoption. This is called before raftlog first writes to it."""

    @abstractmethod
    def allow_writes(self) -> None:
        """Let this connection write, although the site may have been made read-only for the adoption."""

    @abstractmethod
    def drop_own_objects(self, statements: Sequence[str]) -> None:
        """Drop raftlog's functions and triggers and run `statements`, in one transaction and only on this host."""

    # Replacing a database. Both methods return a line for each step, and also raise OSError and SnapshotError.

    @abstractmethod
    def move_aside(self, data_dir: Path, stamp: str) -> list[str]:
        """Empty the database, and keep its contents in a file with `stamp` in the file's name.

        The node must be stopped.
        """

    @abstractmethod
    def preserve(self, data_dir: Path, stamp: str, on_progress: Callable[[int, int], object]) -> list[str]:
        """Save the contents of a database that a snapshot is about to replace, as move_aside() does.

        The database need not be empty afterwards. If it has to be copied, `on_progress` gets the bytes: done, total.
        """


def engine_module(vendor: str, name: str) -> Any:
    return importlib.import_module(f"{_PACKAGES[vendor]}.{name}")


def administration_of(connection: Any) -> Administration:
    """Return the Administration for the engine of this connection.

    Raises KeyError if the database is neither SQLite nor PostgreSQL, which the system checks report.
    """
    found: Administration = engine_module(connection.vendor, "administration").DatabaseAdministration(connection)
    return found


def dialect_of(vendor: str) -> dict[str, str]:
    dialect: dict[str, str] = engine_module(vendor, "administration").DatabaseAdministration.dialect
    return dialect
