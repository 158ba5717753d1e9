"""A command that writes one row through the ORM."""

from __future__ import annotations

from typing import Any

from benchmarks.site.models import Row
from raftlog import command


@command
def write_row(ctx: Any, *, value: str) -> int:
    return int(Row.objects.create(id=ctx.index, value=value).pk)
