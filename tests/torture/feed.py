"""The workload `feed`: the change feed has no gap and no unexpected repeat, over restarts, elections and snapshots.

Application processes read the feed of each node, and build a mirror of the tables from it. They are killed, and
continue from the index that they saved. Others write transactions and commands. The leader is killed again and again.
The database of one node is deleted, and that node gets a snapshot.

Each reader must keep these promises:

- Between two resets it gets every entry that other readers got, with the same content.
- Each index is higher than the one before. After a restart, it is higher than the saved one.
- A snapshot causes one reset, which skips the snapshot's entry, and nothing else causes a reset. A node may install
  the same snapshot twice, which counts as one.
- It never inserts a row that exists, and never updates or deletes a row that does not. At the end its mirror is the
  database.

The count of resets can raise a false alarm on an overloaded machine. A reader that has already read up to a snapshot's
entry has missed nothing and gets no reset, and one reset covers two snapshots if the reader reads nothing in between.
Compare the readers' journals with the snapshots' entries in the node's log.

The mutation `feed-apart` writes the feed in a second transaction, after that of the entries.
"""

import itertools
import json
import math
import re
import sqlite3
from bisect import bisect_right
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, Final

from raftlog.testing.processes import NodeProcess, ProcessCluster
from raftlog.utils import clock
from tests.torture.clients import Clients, Launch
from tests.torture.feed_client import HITS, FeedWork
from tests.torture.nemesis import Strike
from tests.torture.options import Options
from tests.torture.report import Report
from tests.torture.workload import Workload

TABLES: Final = ("torture_marker", "torture_hit", "torture_pair", "torture_entry")
INSTALLED: Final = re.compile(r"replaced the database with a snapshot at entry (\d+)")
WRITERS: Final = 2
SNAPSHOTS_PER_MINUTE: Final = 1.5
TIMEOUT: Final = 90.0  # seconds
MAX_PROBLEMS: Final = 10  # the number of shown problems of each kind


class Feed(Workload):
    """Readers of the change feed on every host, whose databases are deleted in turn. No reader may miss a change."""

    # Nodes compact their logs after every few hundred rows.
    settings = {
        "SEGMENT_BYTES": 65_536,
        "COMPACT_LOG_BYTES": 131_072,
        "KEEP_LOG_BYTES": 65_536,
        "KEEP_LOG_ENTRIES": 1,
        "SNAPSHOT_BYTES_PER_SECOND": 16 << 20,
        "PROPOSAL_TIMEOUT": 5.0,
    }
    kinds = ("kill_leader", "kill_client")
    mutations = ("feed-apart",)

    def __init__(self, cluster: ProcessCluster, options: Options) -> None:
        super().__init__(cluster, options)
        # Each host has two readers. Faults strike only one, so that the other has a journal without a break.
        self._steady = Clients(self.directory, len(cluster), partial(self._reader, "steady"), "steady")
        self._writers = Clients(self.directory, WRITERS, self._writer, "writer")
        self._deletions = self._delete_databases()
        self._is_finished = False
        self._problems: list[str] = []

    def count_clients(self) -> int:
        return len(self.cluster)

    def launch(self, name: str, slot: int) -> Launch:
        return self._reader("killed", name, slot)

    def _reader(self, kind: str, name: str, slot: int) -> Launch:
        node = list(self.cluster)[slot]
        role = ("read", "read asynchronously")[(slot + (kind == "steady")) % 2]
        (directory := self.directory / f"reader-{node.node_id}-{kind}").mkdir(exist_ok=True)
        return Launch(node, "tests.torture.feed_client", FeedWork(role, str(directory)))

    def _writer(self, name: str, slot: int) -> Launch:
        work = FeedWork("write", str(self.directory), self.options.seed + slot)
        return Launch(list(self.cluster)[slot % len(self.cluster)], "tests.torture.feed_client", work)

    def _readers_of(self, node: NodeProcess) -> list[Path]:
        return sorted(self.directory.glob(f"reader-{node.node_id}-*"))

    def start(self) -> None:
        self.prepare(f"from tests.torture.torture_site.models import Hit\nfor _ in range({HITS}): Hit.objects.create()")
        for clients in (self.clients, self._steady, self._writers):
            clients.start()

    def poll(self) -> None:
        self._is_finished = next(self._deletions, True) is True
        self._problems += self._steady.find_dead_processes() + self._writers.find_dead_processes()

    def is_finished(self) -> bool:
        return self._is_finished

    def _delete_databases(self) -> Iterator[None]:
        """Delete databases of nodes with compacted logs, which then need a snapshot. Yields while it waits."""
        count = math.ceil(SNAPSHOTS_PER_MINUTE * self.options.minutes)
        for node in itertools.islice(itertools.cycle(self.cluster), count):
            due = clock.monotonic() + self.options.minutes * 60 / (count + 1)
            while clock.monotonic() < due:
                yield
            yield from self._delete_database(node)

    def _delete_database(self, node: NodeProcess) -> Iterator[None]:
        yield from self._until(lambda: (node.status() or {}).get("first_index", 0) > 1, "a log is compacted")
        before = installed(node)
        for file in node.directory.glob("db.sqlite3*"):
            file.unlink()
        yield from self._until(lambda: installed(node) != before, f"{node.node_id} has a snapshot")
        yield from self._until(
            lambda: all(saved(reader)["resets"] >= len(set(installed(node))) for reader in self._readers_of(node)),
            f"the readers of {node.node_id} are reset",
        )

    def _until(self, reached: Callable[[], bool], what: str) -> Iterator[None]:
        deadline = clock.monotonic() + TIMEOUT
        while not reached():
            if clock.monotonic() > deadline:
                self._problems.append(f"not within {TIMEOUT:g} s: {what}")
                return
            yield

    def stop(self) -> list[str]:
        problems = self._writers.stop()
        index = self.cluster.wait_all_applied(TIMEOUT)
        readers = list(self.directory.glob("reader-*"))
        for _ in self._until(lambda: all(saved(each)["index"] >= index for each in readers), f"all read up to {index}"):
            clock.sleep(0.1)
        return problems + self._steady.stop() + super().stop()

    def judge(self, report: Report, databases: dict[str, Path], strikes: list[Strike]) -> list[str]:
        journals = {reader.name: journal(reader) for reader in sorted(self.directory.glob("reader-*"))}
        problems = self._problems + judge(journals)
        for node in self.cluster:
            for reader in self._readers_of(node):
                state, snapshots = saved(reader), sorted(set(installed(node)))
                found = unexplained_resets(journals[reader.name], snapshots)
                if state["resets"] != len(snapshots):
                    found.append(f"{state['resets']} resets for {len(snapshots)} snapshots")
                found += differences(state["rows"], content(node.database))
                problems += [f"{reader.name}: {text}" for text in found]
        report.figures = {
            "snapshots installed": sum(len(installed(node)) for node in self.cluster),
            "changes read": sum(word == "change" for lines in journals.values() for word, *_ in lines),
        }
        return problems

    def close(self) -> None:
        for clients in (self.clients, self._steady, self._writers):
            clients.close()


def installed(node: NodeProcess) -> list[int]:
    """The index of each snapshot that the node has installed."""
    return [int(index) for index in INSTALLED.findall(node.log_file.read_text(errors="replace"))]


def saved(reader: Path) -> dict[str, Any]:
    """The last saved state of the reader with this directory."""
    try:
        state: dict[str, Any] = json.loads((reader / "state.json").read_text())
    except FileNotFoundError:
        return {"index": 0, "resets": 0, "read_at": 0, "rows": {}}
    return state


Journal = list[tuple[str, int, str]]


def journal(directory: Path) -> Journal:
    """(word, index, the rest) of each line that a reader has written."""
    lines = (directory / "journal").read_text().splitlines()
    split = [line.split(" ", 2) for line in lines]
    return [(words[0], int(words[1]), words[2] if len(words) > 2 else "") for words in split if len(words) > 1]


def judge(journals: dict[str, Journal]) -> list[str]:
    """A text for each promise that a reader has broken."""
    seen: dict[int, str] = {}
    problems: list[str] = []
    for name, lines in journals.items():
        for word, index, rest in lines:
            if word == "wrong":
                problems.append(f"{name}: entry {index}: {rest}")
            elif word == "change" and seen.setdefault(index, rest) != rest:
                problems.append(f"{name}: entry {index} is told otherwise than to another reader, or at another time")
    indices = sorted(seen)
    for name, lines in journals.items():
        problems += [f"{name}: {text}" for text in _gaps_and_repeats(lines, indices)[:MAX_PROBLEMS]]
    return problems


def _gaps_and_repeats(lines: Journal, indices: list[int]) -> list[str]:
    problems, at, position = [], 0, {index: number for number, index in enumerate(indices)}
    for word, index, _ in lines:
        if word == "start":  # the saved index: earlier than the last change, or later if there were no more changes
            if (missed := bisect_right(indices, at)) < bisect_right(indices, index):
                problems.append(f"nothing of entry {indices[missed]} between {at} and {index}, which it had saved")
            at = index
        elif word == "reset":
            at = index
        elif word == "change":
            number = position[index]
            if index <= at:
                problems.append(f"entry {index} comes again after {at}")
            elif number and indices[number - 1] > at:
                problems.append(f"nothing of entry {indices[number - 1]} between {at} and {index}")
            at = index
    if indices and at < indices[-1]:
        problems.append(f"nothing of entry {indices[-1]} after {at}")
    return problems


def unexplained_resets(lines: Journal, snapshots: list[int]) -> list[str]:
    """A text for each reset that skips none of these snapshots' indexes."""
    return [
        f"a reset from {before} to {index}, but its node's snapshots are at {snapshots}"
        for (_, before, _), (word, index, _) in itertools.pairwise(lines)
        if word == "reset" and not any(before < snapshot <= index for snapshot in snapshots)
    ]


def content(database: Path) -> dict[str, dict[str, Any]]:
    with closing(sqlite3.connect(database)) as raw:
        return {
            table: {str(row[0]): list(row) for row in raw.execute(f"SELECT * FROM {table}").fetchall()}
            for table in TABLES
        }


def differences(mirror: dict[str, dict[str, Any]], database: dict[str, dict[str, Any]]) -> list[str]:
    """The differences between a reader's mirror and the final tables, in words."""
    found = []
    for table, rows in database.items():
        kept = mirror.get(table, {})
        wrong = sorted(key for key in kept.keys() | rows.keys() if kept.get(key) != rows.get(key))
        if wrong:
            found.append(
                f"{len(wrong)} rows of {table} are otherwise in its mirror, {', '.join(wrong[:3])} for example"
            )
    return found
