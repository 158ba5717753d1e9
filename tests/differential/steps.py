"""A program of the differential test has steps. Each is a text of Python that means the same on every side.

A step can have children: the operations of a migration, or the statements of an atomic() block. A program can
therefore be printed, run again, and made smaller by leaving out steps at any depth.
"""

import datetime
import decimal
import textwrap
import uuid
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from django.contrib.postgres import constraints as postgres_constraints
from django.contrib.postgres import fields as postgres_fields
from django.contrib.postgres import operations as postgres_operations
from django.contrib.postgres import search as postgres_search
from django.db import migrations, models, transaction
from django.db.models import functions
from django.utils import timezone

APP: Final = "shop"
# Names that the texts of steps can use, beside the models, `db` (the alias), `note`, `run` and `row`.
NAMES: Final[dict[str, Any]] = {
    "datetime": datetime,
    "decimal": decimal,
    "uuid": uuid,
    "timezone": timezone,
    "transaction": transaction,
    "migrations": migrations,
    "models": models,
    "F": models.F,
    "Q": models.Q,
    "Value": models.Value,
    "functions": functions,
    "postgres_fields": postgres_fields,
    "postgres_constraints": postgres_constraints,
    "postgres_operations": postgres_operations,
    "postgres_search": postgres_search,
}


@dataclass(frozen=True)
class Step:
    """`kind` is "migrate" (with operations as children), "operation", "unmigrate", "atomic", "attempt" or "code".

    It may also be "refusable": steps in which raftlog may refuse a REPLACE, and which the stock side then skips.

    "unmigrate" undoes the last migration. "attempt" is an atomic() block that notes its exception, and continues.
    Among a migration's operations, "beside" is a transaction that another connection commits at that point.
    `host` is the number of the host on which the step runs.
    """

    kind: str
    text: str = ""
    children: tuple[Step, ...] = ()
    host: int = 0

    def source(self) -> str:
        if self.kind == "code":
            return self.text
        if self.kind == "operation":
            return f"{self.text},"
        if self.kind in ("atomic", "attempt", "beside", "refusable"):
            host = f"host={self.host}" if self.kind == "beside" else ""
            return f"with {self.kind}({host}):\n" + textwrap.indent(
                "\n".join(child.source() for child in self.children), "    "
            )
        inside = "".join(f"\n{textwrap.indent(child.source(), '    ')}" for child in self.children)
        return f"{self.kind}({self.text}{inside and inside + chr(10)})"


def printed(steps: Sequence[Step]) -> str:
    """The program as Python code for a reader, with the host of each step."""
    return "\n".join(f"# host {step.host}\n{step.source()}" for step in steps)
