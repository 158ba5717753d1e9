"""The records of client processes: one JSON object a line, which the run reads while they work.

A client writes a line before each call, and a line after its end. A killed client leaves calls without an end. Their
outcome is unknown. Each line is one write(2), so at most the last line is incomplete.
"""

import os
import random
import threading
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Literal

import msgspec

from tests.checkers.history import Operation

APPLIED: Final = "applied"  # the output is known
REFUSED: Final = "refused"  # the command raised an expected error
NOTHING: Final = "nothing"  # the call has no effect, now or later
UNANSWERED: Final = "unknown"

# The moments that a transaction notes.
LOCKED: Final = "locked"  # BEGIN IMMEDIATE has returned, or an advisory lock was granted
WORKING: Final = "working"  # a statement began, which the holder of an advisory lock then ran
INSERTING: Final = "inserting"  # the INSERT of its markers is about to begin
COMMITTING: Final = "committing"  # COMMIT is about to begin

End = Literal["applied", "refused", "nothing", "unknown"]


class Called(msgspec.Struct, tag="call", omit_defaults=True):
    """A call. `action` is of KeyValueMap, or claim, note, withdraw, read, or of orm_client.MIX (then `key` is a node).

    A read has no `reference`, and is not in the ledger. With the ORM, `argument` says how the call runs (orm_rows.py).
    """

    number: int
    at: float
    thread: int
    action: str
    key: str
    argument: Any = None
    reference: str = ""


class Prepared(msgspec.Struct, tag="prepared"):
    """The steps of a transaction: reads ("r", key, value), writes ("w", …) and lists ("s", slot, references).

    The line is written before the commit. So the steps are known even if the commit has no answer.
    """

    number: int
    steps: list[tuple[str, str, Any]]


class Noted(msgspec.Struct, tag="noted", omit_defaults=True):
    """A moment within a call. For INSERTING, `keys` are the primary keys that the insert then got."""

    number: int
    what: str
    at: float
    keys: list[int] = []


class Ended(msgspec.Struct, tag="end", omit_defaults=True):
    """The end of a call. `index` is the entry that took effect (0: none), and `node` the one that answered."""

    number: int
    at: float
    end: End
    output: Any = None
    index: int = 0
    node: str = ""
    attempts: int = 1
    # The class and the text of the exception that an ORM call raised, if any.
    error: str = ""
    message: str = ""


class Broken(msgspec.Struct, tag="broken"):
    """A broken promise that the client itself has noticed."""

    at: float
    text: str


Line = Called | Prepared | Noted | Ended | Broken
_decoder = msgspec.json.Decoder(Line)


class Recorder:
    """Writes one client process's file. Thread-safe."""

    def __init__(self, path: Path) -> None:
        self._descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
        # Protects `_number`, and keeps each line in one piece.
        self._lock = threading.Lock()
        self._number = 0

    def number(self) -> int:
        """The number of a new call, unique in this process."""
        with self._lock:
            self._number += 1
            return self._number

    def write(self, line: Line) -> None:
        data = msgspec.json.encode(line) + b"\n"
        with self._lock:
            while data:
                data = data[os.write(self._descriptor, data) :]


@dataclass
class Attempt:
    """A running transaction, with the steps that it has done so far.

    Its `reference` is unique. `slot` is the time slot that it may book. It reports a broken promise with `broken()`.
    """

    reference: str
    rng: random.Random
    slot: str
    broken: Callable[[str], None]
    # Called with the moment before the insert of its markers, and their keys.
    inserted: Callable[[float, list[int]], None]
    steps: list[tuple[str, str, Any]] = field(default_factory=list)

    def read(self, key: str, value: str | None) -> None:
        self.steps.append(("r", key, value))

    def write(self, key: str, value: str) -> None:
        self.steps.append(("w", key, value))

    def scan(self, slot: str, references: list[str]) -> None:
        """Note that the transaction has read all bookings of a slot."""
        self.steps.append(("s", slot, references))


@dataclass(slots=True)
class Call:
    """One call of one client. `ended` is None if its end is unknown."""

    client: str
    called: Called
    ended: Ended | None = None
    steps: list[tuple[str, str, Any]] = field(default_factory=list)
    notes: dict[str, Noted] = field(default_factory=dict)
    noted_at: list[float] = field(default_factory=list)  # of all notes, whereas `notes` has the last of each kind

    @property
    def end(self) -> End:
        return self.ended.end if self.ended is not None else UNANSWERED

    def operation(self) -> Operation | None:
        """The call in the checker's history, or None if it says nothing about the map."""
        called, end = self.called, self.end
        if end == NOTHING or called.action == "withdraw":
            return None
        if end == UNANSWERED and not called.reference:
            return None  # a read without an answer says nothing
        action, argument = called.action, frozen(called.argument)
        if action == "claim":
            action, argument = "compare_and_set", (None, called.reference)
        elif action in ("note", "read"):
            action = "exists" if action == "note" else "get"
        operation = Operation(f"{self.client}.{called.thread}", action, argument, called.key, called.at)
        if end != UNANSWERED and self.ended is not None:
            # claim and note end with an IntegrityError where the answer is no
            operation.output = False if end == REFUSED else frozen(self.ended.output)
            operation.returned_at = self.ended.at
        return operation


@dataclass
class Records:
    """The files of all clients in a directory, read as they grow. For one thread. poll() alone changes the fields."""

    directory: Path
    calls: list[Call] = field(default_factory=list)
    broken: list[str] = field(default_factory=list)
    # The times at which nodes acknowledged a command, in the order of the files.
    acknowledged: list[float] = field(default_factory=list)

    def __post_init__(self) -> None:
        self._offsets: dict[Path, int] = {}  # file -> the bytes that were read
        self._open: dict[tuple[str, int], Call] = {}  # (client, number) -> the call, until its end is read
        self.ends: dict[str, int] = {APPLIED: 0, REFUSED: 0, NOTHING: 0, UNANSWERED: 0}  # how many calls ended so
        self.reads = 0  # calls without a reference that were answered

    def poll(self) -> None:
        """Read the new lines of all files."""
        for path in sorted(self.directory.glob("*.jsonl")):
            for line in self._new_lines(path):
                self._take(path.stem, line)

    def _new_lines(self, path: Path) -> Iterator[Line]:
        with path.open("rb") as file:
            file.seek(self._offsets.get(path, 0))
            data = file.read()
        complete = data.rfind(b"\n") + 1
        self._offsets[path] = self._offsets.get(path, 0) + complete
        for text in data[:complete].splitlines():
            yield _decoder.decode(text)

    def _take(self, client: str, line: Line) -> None:
        if isinstance(line, Called):
            call = Call(client, line)
            self.calls.append(call)
            self._open[client, line.number] = call
        elif isinstance(line, Prepared):
            self._open[client, line.number].steps = line.steps
        elif isinstance(line, Noted):
            self._open[client, line.number].notes[line.what] = line
            self._open[client, line.number].noted_at.append(line.at)
        elif isinstance(line, Ended):
            call = self._open.pop((client, line.number))
            call.ended = line
            self.ends[line.end] += 1
            if line.end in (APPLIED, REFUSED):
                if call.called.reference:
                    self.acknowledged.append(line.at)
                else:
                    self.reads += 1
        else:
            self.broken.append(f"client {client} at {line.at:.3f}: {line.text}")

    @property
    def unanswered(self) -> int:
        """The number of calls without an answer. They still run, or were given up, or their client was killed."""
        return len(self._open) + self.ends[UNANSWERED]

    def last_acknowledged(self) -> float:
        return self.acknowledged[-1] if self.acknowledged else 0.0


def operations(calls: Iterable[Call]) -> Iterator[Operation]:
    """The history of all calls that say something about the map."""
    for call in calls:
        operation = call.operation()
        if operation is not None:
            yield operation


def frozen(value: Any) -> Any:
    """JSON lists as tuples, as the states of models are."""
    return tuple(frozen(item) for item in value) if isinstance(value, list) else value
