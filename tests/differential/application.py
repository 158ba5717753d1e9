"""Writes what an application does between migrations: calls and statements, alone, in transactions and savepoints.

For the differential test, `python -m tests.differential`.
"""

from django.db import models

from tests.differential import raw_statements
from tests.differential.calls import CALLS, create_together
from tests.differential.steps import Step
from tests.differential.writer import Writer

MAX_DEPTH = 3
LATE = 0.03  # of the steps


def step(writer: Writer, made: list[type[models.Model]], depth: int = 0) -> Step:
    """One step of an application: a statement, or a block of steps in a savepoint or a transaction."""
    if depth < MAX_DEPTH and writer.happens(0.3):
        inside = tuple(step(writer, made, depth + 1) for _ in range(writer.rng.randrange(1, 5)))
        return Step(writer.pick(("atomic", "attempt")), children=inside)
    if not depth and not writer.is_postgresql and writer.happens(LATE):
        return Step("code", _late(writer.pick(raw_statements.with_mark(made))))
    return Step("code", _code(writer, made))


def _code(writer: Writer, made: list[type[models.Model]]) -> str:
    kind = writer.rng.random()
    if kind < 0.2:
        return raw_statements.statement(writer, made)
    if kind < 0.3:
        return raw_statements.insert(writer, writer.pick(made))
    if kind < 0.33:
        return "raise ValueError('an error of the application')"
    if not writer.is_postgresql and writer.happens(0.15):
        return create_together(writer, made)
    (write,) = writer.rng.choices(list(CALLS), list(CALLS.values()))
    return write(writer, writer.pick(made))


def _late(model: type[models.Model]) -> str:
    """A transaction that has written, and holds SQLite's write lock for too long."""
    name = model.__name__
    update = f"note({name}.objects.using(db).update(mark=models.F('mark') + 1))"
    return f"with transaction.atomic(db):\n    {update}\n    be_slow()\n    {update}\n    be_slow()"
