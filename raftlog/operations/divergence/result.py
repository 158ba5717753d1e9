"""What a node has found out about its divergence (diagnosis.py), as its status and its log report it."""

from typing import Any, Final

import msgspec

BY_HAND: Final = "not by an entry"
LIKELY_CAUSE: Final = (
    "by hand or, on SQLite, by a process that runs with Django's own ENGINE, as when a uwsgi.ini or a service file "
    "sets another DJANGO_SETTINGS_MODULE"
)
# A diverged node's message begins with DIVERGED, and ends with CONSEQUENCE and the steps of the repair. The node stores
# the whole text, and its peers pass it on as they have received it.
DIVERGED: Final = "this node's database has diverged"
CONSEQUENCE: Final = "It refuses linearizable reads and proposals"


def finding_of(message: str) -> str:
    """Return a diverged node's message without the steps of the repair, some of which may have been taken since."""
    return message.partition(f". {CONSEQUENCE}")[0]


class DifferingRow(msgspec.Struct, frozen=True):
    """What the status and the node's log say about a RowDifference (rule: secrets). It omits the values."""

    table: str
    key: list[Any]  # only the key's integers
    columns: list[str]  # the ones that differ
    missing: str = ""  # "here" or "there", if only one side has the row

    def __str__(self) -> str:
        row = f"row {self.key[0] if len(self.key) == 1 else self.key} of table {self.table}"
        if self.missing:
            return f"{row} is missing {self.missing}"
        return f"{row} differs in {', '.join(self.columns)}" if self.columns else f"{row} differs"


class Divergence(msgspec.Struct, frozen=True):
    """Describes how this node's database differs from the majority's."""

    node_id: str
    # The first entry after which the database differs. Unless `is_exact` is true, an older entry may be responsible.
    index: int
    is_exact: bool
    # "transaction", "schema", BY_HAND or "unknown".
    cause: str
    tables: list[str]
    rows: list[DifferingRow]
    # The node whose rows were compared, or "" if there was none.
    peer: str

    def __str__(self) -> str:
        at = f"{'since' if self.is_exact else 'since or before'} entry {self.index}"
        if self.cause == BY_HAND:
            by = f"it was modified outside the log ({LIKELY_CAUSE})"
        else:
            by = f"a {self.cause} entry" if self.cause != "unknown" else "by an entry that is no longer known"
        rows = "; ".join(map(str, self.rows))
        where = f"in {', '.join(self.tables)}" if self.tables else "in its result"
        with_peer = f", compared with {self.peer}" if self.peer else ""
        return f"{at}: {by}, {where}{with_peer}{': ' + rows if rows else ''}"
