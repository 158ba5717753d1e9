"""Faults that raftlog once had, to prove that the differential test can fail: each is put back by exchanging functions.

python -m tests.differential --fault NAME --seeds 0-199
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from typing import Any, Final

from raftlog.backends.postgresql import interceptor as postgresql_control
from raftlog.backends.postgresql.apply import session_settings as postgresql_apply_settings
from raftlog.backends.postgresql.catalog import settings as postgresql_settings
from raftlog.backends.postgresql.schema import altering as postgresql_altering
from raftlog.backends.sqlite3.apply import project_triggers
from raftlog.backends.sqlite3.optimistic import pause
from raftlog.backends.sqlite3.transaction import altering as sqlite_altering
from tests.simulation.mutation import Patch, patched


@dataclass(frozen=True)
class Fault:
    """`words` describe the fault. `seeds` has the first seed that finds it, for each engine that had it."""

    words: str
    seeds: Mapping[str, int]
    patches: Callable[[], list[Patch]]


FAULTS: Final[dict[str, Fault]] = {}


def fault(name: str, words: str, **seeds: int) -> Callable[[Callable[[], list[Patch]]], Callable[[], list[Patch]]]:
    def register(patches: Callable[[], list[Patch]]) -> Callable[[], list[Patch]]:
        FAULTS[name] = Fault(words, seeds, patches)
        return patches

    return register


@contextmanager
def put_back(name: str) -> Iterator[None]:
    """Put a fault back into the code. Raises KeyError for an unknown name, AttributeError if the code has changed."""
    with ExitStack() as stack:
        for patch in FAULTS[name].patches():
            stack.enter_context(patched(*patch))
        yield


@fault("settings-stay-behind", "a schema statement is applied without the settings under which it ran", postgresql=3)
def _settings_stay_behind() -> list[Patch]:
    return [(postgresql_settings, "read", lambda cursor, names: {})]


# On SQLite the authorizer notices the write all the same.
@fault("comment-hides-the-keyword", "a statement that begins with a comment passes for a read", postgresql=0)
def _comment_hides_the_keyword() -> list[Patch]:
    original = postgresql_control.describe

    def describe(sql: str) -> Any:
        info = original(sql)
        return (
            replace(info, kind=postgresql_control.StatementKind.READ) if sql.lstrip().startswith(("--", "/*")) else info
        )

    return [(postgresql_control, "describe", describe)]


@fault(
    "hosts-compute-values", "what a schema statement computes, each host computes by itself", sqlite3=4, postgresql=10
)
def _hosts_compute_values() -> list[Patch]:
    return [
        (sqlite_altering.AlteredTables, "_computes", lambda self, sql, parameters, info: False),
        (sqlite_altering.TableRows, "is_small", lambda self, table: False),
        (postgresql_altering.Altering, "_computes", lambda self, words: False),
        (postgresql_altering.TableRows, "is_small", lambda self, table: False),  # whose rows the entry would carry
    ]


@fault("triggers-fire-again", "the project's triggers fire where an entry is applied, too", sqlite3=47, postgresql=22)
def _triggers_fire_again() -> list[Patch]:
    settings = postgresql_apply_settings._FOR_ENTRIES.replace("replication_role = replica", "replication_role = origin")
    return [
        (project_triggers, "switch_triggers", lambda connection, *, on: None),
        (postgresql_apply_settings, "_FOR_ENTRIES", settings),
    ]


@fault("paused-rows-are-not-seen", "a statement does not see what its transaction wrote before a pause", sqlite3=6)
def _paused_rows_are_not_seen() -> list[Patch]:
    return [(pause, "redo", lambda *arguments: None)]
