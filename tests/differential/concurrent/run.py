"""run_steps() plays a program on raftlog, and then searches for a run on the stock backend with the same records.

The stock backend has more than one run because some differences are permitted. Each is a call of Choices.choose() on
the stock side, and nothing else is tolerated.
"""

from collections.abc import Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Final, Protocol

from tests.differential.concurrent.play import Hang, Record, Side, play
from tests.differential.shrinking import Difference
from tests.differential.steps import Step

ATTEMPTS: Final = 3  # to run a program without an election


class Disturbed(Exception):
    """The machine was so busy that the leader changed. A failed host may fail a transaction, so the run is void."""


class Choices:
    """Enumerates the runs of the stock side, depth first."""

    def __init__(self) -> None:
        self._path: list[tuple[int, int]] = []  # for each choice: the option that is taken, and how many there are
        self.made = 0  # in this run

    def choose[Option](self, options: Sequence[Option]) -> Option:
        if self.made == len(self._path):
            self._path.append((0, len(options)))
        self.made += 1
        return options[self._path[self.made - 1][0]]

    def advance(self, within: int) -> bool:
        """Prepare the next run that differs within so many choices. Returns False if there is none."""
        del self._path[within:]
        self.made = 0
        while self._path:
            taken, count = self._path.pop()
            if taken + 1 < count:
                self._path.append((taken + 1, count))
                return True
        return False


class Engine(Protocol):
    """The programs and the two sides of one database engine. Each side starts with the same rows."""

    def program(self, seed: int) -> list[Step]: ...

    def raftlog(self) -> AbstractContextManager[Side]:
        """Raises Disturbed if the leader changes before the end of the block."""

    def stock(self, choices: Choices, timed: Sequence[Record]) -> AbstractContextManager[Side]:
        """`timed` are raftlog's records, whose times say how old a read may be."""


@dataclass(frozen=True)
class Story(Difference):
    """`words` tell what happened, up to the difference."""

    def __str__(self) -> str:
        return self.words


def run_steps(engine: Engine, steps: Sequence[Step]) -> Story | None:
    """The difference that the program makes, or None. Raises Hang, after which the engine cannot be used."""
    found = _on_raftlog(engine, steps)
    choices = Choices()
    closest: list[Record] = []
    while True:
        expected, made = _on_stock(engine, steps, choices, found)
        if expected == found:
            return None
        closest = max(closest, expected, key=len)
        if not choices.advance(made):
            return _story(steps, closest, found[len(closest) - 1])


def _on_raftlog(engine: Engine, steps: Sequence[Step]) -> list[Record]:
    for _ in range(ATTEMPTS):
        try:
            with engine.raftlog() as side:
                return play(side, steps)
        except Disturbed:
            continue
        except Hang:
            raise Hang(_told(side.records)) from None
    raise Disturbed(f"the leader changed in each of {ATTEMPTS} runs")


def _on_stock(engine: Engine, steps: Sequence[Step], choices: Choices, found: list[Record]) -> tuple[list[Record], int]:
    """The records up to the first that differs from `found`, and the number of choices that led there."""
    made = 0

    def agrees(records: list[Record]) -> bool:
        nonlocal made
        made = choices.made
        return records[-1] == found[len(records) - 1]

    with engine.stock(choices, found) as side:
        records = play(side, steps, agrees)
    differing = (place for place, (one, other) in enumerate(zip(records, found, strict=False)) if one != other)
    return records[: next(differing, len(records)) + 1], made


def _story(steps: Sequence[Step], expected: list[Record], found: Record) -> Story:
    *same, last = expected
    lines = [_told(same), last.action if last.action == found.action else f"{last.action} / {found.action}"]
    for name, mine, theirs in (("stock:  ", last, found), ("raftlog:", found, last)):
        lines.append(f"    {name} {'; '.join(each for each in mine.outcomes if each not in theirs.outcomes)}")
    return Story(tuple(steps), "records", "\n".join(lines).strip())


def _told(records: Sequence[Record]) -> str:
    lines = []
    for record in records:
        outcomes = [each for each in record.outcomes if each != f"{record.action[0]} gets ok"]
        lines.append(f"{record.action}\n    {'; '.join(outcomes)}" if outcomes else record.action)
    return "\n".join(lines)
