"""The positions that readers of history() and of the change feed save (rule: readers' positions).

A restore, a recovery and an adoption each use log indexes again. A position is therefore an index plus a shift, with
which the new cluster counts on from the log time of its first entry, in microseconds.

Readers of a cluster that 0.2.0 or an earlier release has begun have saved plain indexes, except those of the feed after
a restore or a recovery. Such a cluster keeps its positions. Its ID is a UUID of version 4, unlike later ones.
"""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

ID_VERSION: Final = 8  # the UUID version of the ID of a cluster whose positions are shifted

_VERSION_DIGIT: Final = 12  # its offset in a UUID's hexadecimal digits
_PLAIN_VERSION: Final = "4"
# The shift of the newest cluster in the feed, as a query with at most one row.
FEED_SHIFT: Final = f"""
    SELECT replaced_at - replaced_index AS shift FROM raftlog_formercluster
    WHERE cluster_id <> '' OR EXISTS (
        SELECT 1 FROM raftlog_appliedindex WHERE substr(cluster_id, {_VERSION_DIGIT + 1}, 1) <> '{_PLAIN_VERSION}'
    )
    ORDER BY replaced_index DESC LIMIT 1"""


class Era(NamedTuple):
    """The entries from `first_index` on, until the next era begins."""

    first_index: int
    shift: int


class Positions:
    """Converts between the indexes of one history and its positions. The oldest era comes first."""

    def __init__(self, eras: Sequence[Era] = ()) -> None:
        self._eras = [Era(0, 0), *eras]

    def of_index(self, index: int) -> int:
        return index + next((era.shift for era in reversed(self._eras) if era.first_index <= index), 0)

    def index_of(self, position: int) -> int | None:
        """Return the log index of a position, or None if the position belongs to another history.

        The index may be beyond the end of the log.
        """
        indexes = (position - era.shift for era in self._eras)
        return next((index for index in indexes if self.of_index(index) == position), None)


def read_positions(connection: Any, cluster_id: str) -> Positions:
    """Return the converter between log indexes and readers' positions for this database.

    `cluster_id` is the ID of the database's cluster.
    """
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT cluster_id, shared_index, replaced_at - replaced_index FROM raftlog_formercluster "
            "ORDER BY replaced_index"
        )
        rows = cursor.fetchall()
    successors = [*(former_id for former_id, _, _ in rows), cluster_id][1:]
    eras = [
        Era(shared_index + 1, 0 if successor[_VERSION_DIGIT:].startswith(_PLAIN_VERSION) else shift)
        for (_, shared_index, shift), successor in zip(rows, successors, strict=True)
    ]
    return Positions(eras)
