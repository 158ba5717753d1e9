"""play() runs a program on one side, a statement at a time, and records what each client sees.

The kinds of steps are:

- "code": an expression. "start" is the same, but pauses before its second statement until the client's next turn.
- "begin": enters the context manager in its text. "commit" and "rollback" leave the innermost one.
- "boundary": an expression that starts a request, a task or a connection.
- "timeout": an expression that waits for another client's lock until the timeout.
- "sleep": time passes.

A step that does not fit is skipped, such as one whose client is waiting. Any part of a program is therefore a program.
"""

import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import Any, Final

from tests.differential.concurrent.client import Client, State
from tests.differential.steps import Step

HOSTS: Final = "ABC"  # a client has the name of its host, and A is the leader
LONGEST: Final = 30.0  # seconds, after which a client that neither finishes nor waits for a lock hangs
POLL: Final = 0.001  # seconds


class Hang(Exception):
    """A client neither finishes its statement nor waits for a lock that another client has."""


@dataclass(frozen=True)
class Record:
    """One step, what became of its client, and which others it let finish. The times are monotonic seconds."""

    action: str
    outcomes: tuple[str, ...]
    began: float = field(default=0.0, compare=False)
    ended: float = field(default=0.0, compare=False)


class Side(ABC):
    """The database under one run of a program."""

    names: dict[str, Any]  # for the texts of steps

    def __init__(self) -> None:
        self.changed = threading.Condition()  # notified when a client's state changes
        self.clients: list[Client] = []
        self.records: list[Record] = []

    @abstractmethod
    def connected(self, host: int) -> AbstractContextManager[Any]:
        """A context manager in which the calling thread's default connection is one of this host."""

    @abstractmethod
    def settle(self, resumed: Client) -> None:
        """Return once every client rests, or waits for a lock that a resting client has. Raises Hang."""

    @abstractmethod
    def is_locked(self) -> bool:
        """Whether a client has a lock that a "timeout" step would wait for."""

    @abstractmethod
    def sleep(self, seconds: float) -> None:
        """Let time pass."""

    @abstractmethod
    def contents(self) -> tuple[str, ...]:
        """The final rows and counters."""

    def running(self) -> list[Client]:
        return [client for client in self.clients if client.state is State.RUNNING]

    def wait_for(self, condition: Callable[[], bool]) -> None:
        """Raises Hang. No client changes its state while `condition` runs."""
        deadline = time.monotonic() + LONGEST
        with self.changed:
            while not condition():
                if time.monotonic() > deadline:
                    raise Hang(", ".join(f"{HOSTS[client.host]} hangs" for client in self.running()) or "it hangs")
                self.changed.wait(POLL)


def play(side: Side, steps: Sequence[Step], is_wanted: Callable[[list[Record]], bool] = bool) -> list[Record]:
    """Run the steps, and then commit what is open. Once `is_wanted` rejects the records, the other steps are left out.

    Raises Hang, after recording it.
    """
    side.clients += [Client(host, side.connected(host), side.names, side.changed) for host in range(len(HOSTS))]
    try:
        side.wait_for(lambda: not side.running())
        continues = True
        for step in steps:
            if continues and _take(side, step):
                continues = is_wanted(side.records)
        for step in _ending(side):
            _take(side, step)
            continues = continues and is_wanted(side.records)
    finally:
        for client in side.clients:
            client.dismiss()
        for client in side.clients:
            client.join(LONGEST)
    side.records.append(Record("in the end", side.contents()))
    return side.records


def _ending(side: Side) -> Iterator[Step]:
    while unfinished := [c for c in side.clients if c.state is State.PAUSED or (c.state is State.IDLE and c.blocks)]:
        yield Step("commit", host=unfinished[0].host)


def _fits(side: Side, client: Client, step: Step) -> bool:
    if step.kind in ("commit", "rollback"):
        return bool(client.blocks)
    if step.kind == "timeout":
        return not client.blocks and side.is_locked()
    return step.kind != "boundary" or not client.blocks


def _take(side: Side, step: Step) -> bool:
    """Run and record the step, and whatever it lets other clients do. Returns False if it does not fit."""
    client, began = side.clients[step.host], time.monotonic()
    before = [_outcome(each) for each in side.clients]
    if step.kind == "sleep":
        side.sleep(float(step.text))
        side.records.append(Record(f"{step.text} s pass", (), began, time.monotonic()))
        return True
    if client.state is State.PAUSED:
        action = f"{HOSTS[step.host]} continues"
        client.resume()
    elif client.state is State.IDLE and _fits(side, client, step):
        action = f"{HOSTS[step.host]}: {_FORMS.get(step.kind, '{}').format(step.text or step.kind)}"
        client.start(step)
    else:
        return False
    try:
        side.settle(client)
        while ready := [each for each in side.clients if each.state is State.READY]:
            ready[0].resume()
            side.settle(ready[0])
    except Hang as hang:
        side.records.append(Record(action, (str(hang),)))
        raise
    outcomes = [_outcome(each) for each in side.clients if each is client or _outcome(each) != before[each.host]]
    side.records.append(Record(action, tuple(outcomes), began, time.monotonic()))
    return True


_FORMS: Final = {"begin": "with {}:", "timeout": "{}  # with a short timeout"}


def _outcome(client: Client) -> str:
    name = HOSTS[client.host]
    if client.state is State.IDLE:
        return f"{name} gets {client.outcome}"
    return f"{name} pauses after one statement" if client.state is State.PAUSED else f"{name} waits"
