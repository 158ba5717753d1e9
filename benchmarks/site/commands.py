"""A command that writes one row through the ORM."""

from benchmarks.site.models import Row
from raftlog import command


@command
def write_row(*, value: str) -> int:
    return int(Row.objects.create(value=value).pk)
