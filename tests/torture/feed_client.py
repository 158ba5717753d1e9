"""An application process of the workload `feed`: a reader of its host's change feed, or a writer.

A reader keeps a mirror of the tables, built only from the feed. It saves the mirror together with the index, and
continues there after it was killed. In its directory, `journal` has a line for each entry, and `state.json` has the
last saved state.
"""

import asyncio
import json
import logging
import random
import threading
from collections.abc import Callable
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path
from typing import Any

import msgspec
from django.db import DatabaseError, connection, transaction
from django.db.models import F

import raftlog
from raftlog.contrib.feed import Change, ChangedRow, FeedProgress, FeedReset, changes
from raftlog.exceptions import RaftlogError
from raftlog.utils import clock
from tests.torture.worker_threads import client_main, note_acknowledged

SAVE_EVERY = 4  # values between two saves, so that a killed reader gets some of them again
PROGRESS = 0.3  # seconds
HITS = 5


class FeedWork(msgspec.Struct):
    role: str  # "write", "read" or "read asynchronously"
    directory: str
    seed: int = 0


def tables() -> dict[str, Any]:
    """The models whose rows are mirrored, by table."""
    from tests.torture.torture_site import models

    return {model._meta.db_table: model for model in (models.Marker, models.Hit, models.Pair, models.Entry)}


class Mirror:
    """A reader's copy of the tables. take() alone changes it, and saves it from time to time."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.models = tables()
        self.index = 0  # of the last value from the feed
        self.resets = 0
        self.read_at = 0  # the entry after which the last reset read the tables: `rows` has all up to it
        # Table -> key -> the values of the row.
        self.rows: dict[str, dict[str, Any]] = {table: {} for table in self.models}
        self._unsaved = 0  # values since the last save
        self._calls: list[Change] = []  # of an entry whose last call has not arrived yet
        with suppress(FileNotFoundError):
            saved = json.loads((directory / "state.json").read_text())
            self.index, self.resets, self.read_at = saved["index"], saved["resets"], saved["read_at"]
            self.rows = saved["rows"]
        self._journal = (directory / "journal").open("a", buffering=1)
        self._note("start", self.index)

    def _note(self, *words: object) -> None:
        self._journal.write(" ".join(map(str, words)) + "\n")

    def take(self, value: Change | FeedReset | FeedProgress) -> None:
        entry_index = value.entry_index if isinstance(value, Change) else None
        if self._calls and self._calls[0].entry_index != entry_index:
            self._note("wrong", self._calls[0].entry_index, "its last call is missing")
            self._calls = []
        if isinstance(value, FeedReset):
            self._note("reset", value.index)
            again(self._read_all, value.index)
            self.resets += 1
            self._unsaved = SAVE_EVERY
        elif isinstance(value, Change):
            self._calls.append(value)
            if value.index == value.entry_index - 1:  # as the guide says, an entry's calls are handled together
                return
            self._take_entry(value.index)
        self.index = value.index
        self._unsaved += 1
        if self._unsaved >= SAVE_EVERY or isinstance(value, FeedProgress):
            self._save()

    def _take_entry(self, index: int) -> None:
        calls, self._calls = self._calls, []
        content = [(call.rows, call.command) for call in calls]
        self._note("change", index, blake2b(repr(content).encode()).hexdigest()[:16])
        if index > self.read_at:
            for call in calls:
                for row in call.rows:
                    again(self._take_row, index, row)

    def _take_row(self, index: int, row: ChangedRow) -> None:
        rows, model, key = self.rows[row.table], self.models[row.table], str(row.pk)
        if row.operation == "schema":
            return
        if row.operation == "table":
            self.rows[row.table] = self._content(model)
            return
        is_there = key in rows
        if is_there == (row.operation == "insert"):
            was = "was" if is_there else "was not"
            self._note("wrong", index, f"{row.operation} of {row.table} {key}, which {was} there")
        if row.operation == "delete":
            rows.pop(key, None)
        else:
            found = model.objects.filter(pk=row.pk).values_list().first()
            rows[key] = found and list(found)

    def _read_all(self, index: int) -> None:
        """Copy the present tables. They may already have entries after `index`."""
        with transaction.atomic():
            with connection.cursor() as cursor:
                cursor.execute("SELECT applied_index FROM raftlog_appliedindex")
                self.read_at = max(index, cursor.fetchone()[0])
            self.rows = {table: self._content(model) for table, model in self.models.items()}

    @staticmethod
    def _content(model: Any) -> dict[str, Any]:
        return {str(values[0]): list(values) for values in model.objects.values_list()}

    def _save(self) -> None:
        self._unsaved = 0
        part = self.directory / "state.part"
        saved = {"index": self.index, "resets": self.resets, "read_at": self.read_at, "rows": self.rows}
        part.write_text(json.dumps(saved))
        part.replace(self.directory / "state.json")


def read(directory: Path, role: str) -> None:
    mirror = Mirror(directory)
    models = list(mirror.models.values())

    def follow() -> None:
        for value in changes(mirror.index, models=models, progress=PROGRESS):
            mirror.take(value)

    async def follow_asynchronously() -> None:
        from asgiref.sync import sync_to_async

        async for value in changes(mirror.index, models=models, progress=PROGRESS):
            await sync_to_async(mirror.take)(value)

    while True:
        try:
            if role == "read":
                follow()
            else:
                asyncio.run(follow_asynchronously())
        except raftlog.exceptions.ReadNotConfirmed:  # as in the guide, the reader outlasts an outage
            clock.sleep(0.05)


def again(function: Any, *arguments: Any) -> None:
    """Repeat the call until it works. The node may be restarting, or replacing its database."""
    while True:
        try:
            function(*arguments)
            return
        except DatabaseError:
            connection.close()
            clock.sleep(0.05)


def write(work: FeedWork, stopping: Callable[[], bool]) -> None:
    rng = random.Random(work.seed)
    count = 0
    while not stopping():
        count += 1
        try:
            one_write(rng, f"{work.seed}-{count}")
        except DatabaseError, RaftlogError:  # conflicts and killed leaders are expected here
            clock.sleep(0.02)
        else:
            note_acknowledged(work.directory)


def one_write(rng: random.Random, reference: str) -> None:
    from tests.torture.torture_site.commands import change, withdraw
    from tests.torture.torture_site.models import Hit, Marker

    kind = rng.randrange(10)
    if kind < 3:
        with transaction.atomic():
            Marker.objects.create(reference=reference)
            Hit.objects.filter(pk=rng.randrange(HITS) + 1).update(count=F("count") + 1)
    elif kind < 5:
        Marker.objects.bulk_create([Marker(reference=f"{reference}-{number}" + "x" * 40) for number in range(10)])
    elif kind == 5:
        with transaction.atomic():
            keys = list(Marker.objects.order_by("reference").values_list("pk", flat=True)[: rng.randrange(1, 20)])
            Marker.objects.filter(pk__in=keys).delete()
    elif kind == 6:
        Hit.objects.update(count=F("count"))  # changes nothing
        with suppress(ZeroDivisionError), transaction.atomic():
            Marker.objects.create(reference="never")
            raise ZeroDivisionError
    elif kind == 7:
        with suppress(Exception):
            withdraw.propose(reference=reference, key="k1")  # fails, always
    else:
        action, argument = rng.choice([("put", json.dumps(reference)), ("delete", "null")])
        change.propose(reference=reference, action=action, key=f"k{rng.randrange(8)}", argument=argument)


def run(work: FeedWork, stopping: Callable[[], bool]) -> None:
    if work.role == "write":
        write(work, stopping)
        return
    logging.getLogger("raftlog.feed").setLevel(logging.WARNING)
    reader = threading.Thread(target=read, args=(Path(work.directory), work.role), daemon=True)  # it never returns
    reader.start()
    while reader.is_alive() and not stopping():
        reader.join(0.1)


if __name__ == "__main__":
    client_main(FeedWork, run)
