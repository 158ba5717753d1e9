"""Routes one DATABASES alias to the databases of all nodes, depending on the calling thread.

A node's threads connect to that node's database. Any other thread connects to the database of the host selected with
`on()`. All databases start as copies of a single migrated file.
"""

import re
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path
from typing import Any, Final

from django.apps import apps
from django.core.management import call_command
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.utils import load_backend

from raftlog.django_internals.handlers import replacing_connections
from raftlog.testing import query_cache

STOCK: Final = "django.db.backends.sqlite3"
REPLICATED: Final = "raftlog.backends.sqlite3"
MEMORY: Final = Path("/dev/shm")  # an in-memory directory on Linux, so that tests do not wait for a disk

_NODE_THREAD = re.compile(r"raftlog-(\w+)-")


@contextmanager
def temporary_directory() -> Iterator[Path]:
    parent = MEMORY if MEMORY.is_dir() else None
    with tempfile.TemporaryDirectory(prefix="raftlog-", dir=parent, ignore_cleanup_errors=True) as directory:
        yield Path(directory)


class _OfThread(threading.local):
    def __init__(self) -> None:
        self.connections: dict[str, BaseDatabaseWrapper] = {}  # by node
        self.depth = 0  # the number of on() blocks that the thread is in


class NodeDatabases:
    """Redirects `alias` between open() and close(). Any thread may call the other methods, which take no lock."""

    def __init__(self, alias: str, nodes: list[str]) -> None:
        self.alias = alias
        self._nodes = nodes
        # The host used by threads that have not selected one with on(). Updated by leave().
        self.default = nodes[0]
        self._here = _OfThread()
        # Connections of threads that belong to no node. Each such thread appends its own, and close() closes them.
        self._made: list[BaseDatabaseWrapper] = []
        self._replaced = ExitStack()

    def open(self, directory: Path) -> None:
        self.paths = {node: directory / f"{node}.sqlite3" for node in self._nodes}
        for path in self.paths.values():
            path.write_bytes(migrated(self.alias))
        self._replaced.enter_context(replacing_connections(self.alias, self._create_connection))
        clear_caches(self.alias)

    def close(self) -> None:
        for wrapper in self._made:
            wrapper.inc_thread_sharing()  # so that this thread may close the connection of another
            wrapper.close()
        self._replaced.close()
        clear_caches(self.alias)

    def node_here(self) -> str:
        """Return the node whose database this thread is connected to."""
        node: str = connections[self.alias].raft_node  # type: ignore[attr-defined]
        return node

    @contextmanager
    def on(self, node: str) -> Iterator[None]:
        """Make this thread work on the host of `node` inside the block."""
        before = connections[self.alias]
        self._switch_to(node)
        self._here.depth += 1
        try:
            yield
        finally:
            self._here.depth -= 1
            connections[self.alias] = before

    def _switch_to(self, node: str) -> None:
        kept = self._here.connections
        kept[self.node_here()] = connections[self.alias]
        if node not in kept:
            kept[node] = self._connect(node)
        connections[self.alias] = kept[node]

    def leave(self, node: str, to: str) -> None:
        """Switch the threads that use the stopped `node` by default, rather than through on(), to the node `to`.

        Of the connections that are already open, only this thread's is switched.
        """
        if self.default == node:
            self.default = to
        if not self._here.depth and self.node_here() == node:
            self._switch_to(to)

    def _create_connection(self) -> BaseDatabaseWrapper:
        found = _NODE_THREAD.match(threading.current_thread().name)
        return self._wrapper(found[1]) if found and found[1] in self.paths else self._connect(self.default)

    def _connect(self, node: str) -> BaseDatabaseWrapper:
        wrapper = self._wrapper(node)
        self._made.append(wrapper)
        return wrapper

    def _wrapper(self, node: str) -> BaseDatabaseWrapper:
        wrapper = make_wrapper(self.alias, REPLICATED, self.paths[node])
        wrapper.raft_node = node  # type: ignore[attr-defined]
        return wrapper


def make_wrapper(alias: str, engine: str, path: Path) -> BaseDatabaseWrapper:
    """Return a connection to the SQLite file at `path`, with the OPTIONS of the project's own SQLite database."""
    settings = connections.settings[alias]
    options = settings["OPTIONS"] if settings["ENGINE"] in (STOCK, REPLICATED) else {}
    made = {**settings, "ENGINE": engine, "NAME": str(path), "OPTIONS": options}
    wrapper: BaseDatabaseWrapper = load_backend(engine).DatabaseWrapper(made, alias)
    return wrapper


def clear_caches(alias: str) -> None:
    """Forget what was read from the previous database of `alias`, such as the IDs of content types."""
    query_cache.invalidate(alias)
    if apps.is_installed("django.contrib.contenttypes"):
        from django.contrib.contenttypes.models import ContentType  # noqa: PLC0415

        ContentType.objects.clear_cache()


@contextmanager
def redirected(alias: str, path: Path) -> Iterator[Any]:
    """Temporarily point this thread's `alias` at the plain SQLite file at `path`. Yields the connection."""
    before = connections[alias]
    wrapper = connections[alias] = make_wrapper(alias, STOCK, path)
    clear_caches(alias)
    try:
        yield wrapper
    finally:
        wrapper.close()
        connections[alias] = before
        clear_caches(alias)


@cache
def migrated(alias: str) -> bytes:
    """Return the content of a SQLite file with the project's migrated tables."""
    with temporary_directory() as directory:
        with redirected(alias, directory / "template"):
            call_command("migrate", database=alias, run_syncdb=True, interactive=False, verbosity=0)
        return (directory / "template").read_bytes()
