"""A writer makes the seed's random choices for one step, and gives new names. All functions that write steps use it.

For the differential test, `python -m tests.differential`.
"""

import random
from collections.abc import Sequence
from typing import Final

from django.db import models
from django.db.migrations.state import ModelState

from tests.differential import fields
from tests.differential.steps import APP

# Texts that may surround a statement. Only PostgreSQL allows comments inside comments.
BEFORE: Final = ("-- first\n", "/* a; b */ ", "/* 'x */\n-- y\n", "\n  ", "--;\n")
NESTED: Final = "/* one /* two */ ; */ "
BEHIND: Final = (" -- last", " ", " -- it's 100%%", " /* ; */", "\n--\n")


class Writer:
    """Writes one step. `number` is the step's place in the program, and makes its names and marks unique."""

    def __init__(self, rng: random.Random, engine: str, number: int) -> None:
        self.rng = rng
        self.engine = engine
        self._names = self._versions = number * 100  # the last numbers that new() and mark() have given

    @property
    def is_postgresql(self) -> bool:
        return self.engine == "postgresql"

    def new(self, prefix: str) -> str:
        """A name that no other step of the program gives."""
        self._names += 1
        return f"{prefix}{self._names}"

    def mark(self) -> int:
        """A value for the column `mark`, by which rows are put in order and chosen."""
        self._versions += 1
        return self._versions

    def happens(self, share: float) -> bool:
        return self.rng.random() < share

    def pick[T](self, choices: Sequence[T]) -> T:
        return self.rng.choice(choices)

    def value(self, field: models.Field) -> str:
        return fields.value(self.rng, field)

    def commented(self, statements: Sequence[str]) -> str:
        """The statements as one text. Some get comments before, between and behind them."""
        found = []
        for statement in statements:
            choices = (*BEFORE, NESTED) if self.is_postgresql else BEFORE
            before = self.pick(choices) if self.happens(0.3) else ""
            found.append(before + statement + (self.pick(BEHIND) if self.happens(0.2) else ""))
        return "\n;".join(found) + (self.pick((";", ";\n-- end", "; /* end */")) if self.happens(0.3) else "")


def table_of(model: ModelState) -> str:
    """The quoted name of the model's table."""
    return f'"{model.options.get("db_table") or f"{APP}_{model.name_lower}"}"'


def has_mark(model: ModelState) -> bool:
    """Whether the model's own table has the column `mark`. If the model inherits another, the other's table has it."""
    return "mark" in model.fields
