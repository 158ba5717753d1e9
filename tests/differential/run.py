"""run_seed() writes a program step by step, and runs each step on all sides.

For the differential test, `python -m tests.differential`.
"""

import random
import shutil
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from django.db import models
from django.db.migrations.state import ProjectState

from raftlog.exceptions import NotReplicable
from tests.differential import application, compare, project, triggers_and_keys
from tests.differential.pictures import Picture, of_postgresql, of_sqlite
from tests.differential.shrinking import Difference
from tests.differential.sides import HOSTS, Raftlog, Stock
from tests.differential.steps import APP, Step
from tests.differential.writer import Writer

STEPS = 14
MEMORY = Path("/dev/shm")


class Sides:
    """Fresh databases of all sides."""

    def __init__(self, engine: str, directory: Path, hosts: int) -> None:
        self._picture: Callable[[Any], Picture] = of_sqlite if engine == "sqlite3" else of_postgresql
        self.stock = Stock(engine, directory, hosts)
        self.raftlog = Raftlog(engine, directory, hosts)

    def run(self, step: Step) -> tuple[str, str]:
        """Run a step on both sides. Returns kind and words of the difference, or "" and "" if there is none."""
        try:
            found = self.raftlog.run(step)
        except Exception as error:  # noqa: BLE001  (whatever it is, the other host would stop)
            return f"apply {type(error).__name__}", f"the other host cannot apply it: {compare.shown(error)}"
        if step.kind == "refusable" and found and _is_refused_replace(found[-1]):
            return "", ""
        expected = self.stock.run(step)
        if words := compare.outcomes(expected, found):
            return f"results {[type(note).__name__ for note in (*expected[-1:], *found[-1:])]}", words
        return self.compare_databases() if step.kind in ("migrate", "unmigrate") else ("", "")

    def compare_databases(self) -> tuple[str, str]:
        stock, first, *others = self._pictures()
        for other in others:
            if words := compare.hosts(first, other):
                return "hosts", words
        words = compare.sides(stock, first)
        return ("stock" if words else "", words)

    def finish(self) -> tuple[str, str]:
        """Like compare_databases(), but also scan the rows, because all hosts may have the same wrong fingerprint."""
        if tables := self.raftlog.wrong_fingerprints():
            return "fingerprints", f"the rows differ from the fingerprint of {', '.join(tables)}"
        return self.compare_databases()

    def _pictures(self) -> list[Picture]:
        raw = self.stock.raw()
        try:
            return [self._picture(database) for database in (raw, *self.raftlog.raw())]
        finally:
            raw.close()

    def close(self) -> None:
        self.stock.close()
        self.raftlog.close()


def _is_refused_replace(note: Any) -> bool:
    return isinstance(note, NotReplicable) and "Remove the REPLACE" in str(note)


@contextmanager
def fresh(engine: str, hosts: int = HOSTS) -> Iterator[Sides]:
    directory = Path(tempfile.mkdtemp(prefix="differential-", dir=MEMORY if MEMORY.is_dir() else None))
    try:
        sides = Sides(engine, directory, hosts)
        try:
            yield sides
        finally:
            sides.close()
    finally:
        shutil.rmtree(directory)


def run_seed(engine: str, seed: int) -> Difference | None:
    """The difference that this seed's program makes, or None if all sides did the same."""
    rng = random.Random(f"{engine} {seed}")
    steps: list[Step] = []
    with fresh(engine) as sides:
        for step in program(rng, engine, sides):
            steps.append(step)
            kind, words = sides.run(step)
            if words:
                return Difference(tuple(steps), kind, words)
        kind, words = sides.finish()
    return Difference(tuple(steps), kind, words) if words else None


def program(rng: random.Random, engine: str, sides: Sides) -> Iterator[Step]:
    """Yield the steps. Each must have run before the next one is written."""
    for number in range(STEPS):
        yield write(rng, engine, number, sides)
    if engine == "sqlite3":
        yield from triggers_and_keys.steps(rng)


def write(rng: random.Random, engine: str, number: int, sides: Sides) -> Step:
    """The next step. It can use the models that the stock side has by now."""
    state = sides.stock.state
    writer = Writer(rng, engine, number)
    made = models_of(state)
    migrates = not made or rng.random() < 0.3
    step = project.migration(writer, state) if migrates else application.step(writer, made)
    return replace(step, host=rng.randrange(HOSTS))


def models_of(state: ProjectState) -> list[type[models.Model]]:
    made = [model for model in state.apps.get_models() if model._meta.app_label == APP]
    return sorted(made, key=lambda model: model.__name__)  # Django makes them in the order of a set


def run_steps(engine: str, steps: Iterable[Step], hosts: int = HOSTS) -> Difference | None:
    done: list[Step] = []
    with fresh(engine, hosts) as sides:
        for step in steps:
            done.append(step)
            kind, words = sides.run(step)
            if words:
                return Difference(tuple(done), kind, words)
        kind, words = sides.finish()
    return Difference(tuple(done), kind, words) if words else None
