"""Reads this host's log for a member of the staff, with only the values that they may see (rule: secrets)."""

import contextlib
from collections.abc import Iterator
from typing import Any, Final

from raftlog.admin.permissions import visibility_for
from raftlog.admin.row_access import RowAccess
from raftlog.admin.stored_values import split_by_row
from raftlog.admin.visible_rows import restrict_changes
from raftlog.apply.batch import Entry
from raftlog.apply.metadata.rejections import Rejections
from raftlog.conf import Settings
from raftlog.operations.inspection.entries import FAILED, NO_VALUES, ColumnsOf
from raftlog.operations.inspection.read_log import (
    LogSource,
    NoLog,
    Reader,
    RejectionsOf,
    columns_of,
    open_source,
    rejections_of,
)
from raftlog.operations.inspection.redacting_reader import RedactingReader

EXPECTED: Final = "expected"  # the admin's outcome of a call that has raised an exception listed in `raises=`


class PublicReader(RedactingReader):
    """A log reader for one member of the staff.

    Unlike its base class, it hides rows before a search sees them, and gives an expected exception an outcome of its
    own.
    """

    def __init__(
        self,
        source: LogSource,
        columns: ColumnsOf,
        access: RowAccess | None,
        rejections: RejectionsOf,
        *,
        hides_rows: bool = True,
    ) -> None:
        super().__init__(source, columns, NO_VALUES if access is None else visibility_for(access), rejections)
        self.shows_outcome_texts = access is not None and access.is_superuser
        self._access = access if hides_rows else None

    def describe(self, entry: Entry, known: Rejections | None) -> list[dict[str, Any]]:
        items = super().describe(entry, known)
        for item in items:
            if "changes" in item:
                item["changes"] = [row for change in item["changes"] for row in split_by_row(change)]
        if self._access is not None:
            restrict_changes(self._access, [[change for item in items for change in item.get("changes", ())]])
        for item in items:
            if item.get("outcome") == FAILED and item["expected"]:
                item["outcome"] = EXPECTED
        return items


@contextlib.contextmanager
def open_reader(settings: Settings, access: RowAccess | None, *, hides_rows: bool = True) -> Iterator[Reader]:
    """Read through this host's node, or from its directory if no node runs. Raises RaftlogError, OSError.

    Without `access`, the entries have no values. Without `hides_rows`, the caller must hide them (visible_rows.py).
    """
    with contextlib.closing(open_source(settings, None, None)) as source, columns_of(settings.database) as columns:
        yield PublicReader(source, columns, access, rejections_of(settings, source), hides_rows=hides_rows)


def log_unreadable(error: Exception) -> str:
    if isinstance(error, NoLog):
        return "This host has no log yet. The first write to the replicated database creates it."
    return f"This host's log cannot be read ({error})."
