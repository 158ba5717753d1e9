"""The Django signals that raftlog sends. Exceptions raised by receivers are logged and otherwise ignored."""

from __future__ import annotations

import logging
from typing import Any

from django.dispatch import Signal

from raftlog.utils.log_fields import log_fields
from raftlog.utils.reporting import report_exception

__all__ = ["changes_reset", "damage_found", "divergence_found", "rows_changed"]

divergence_found = Signal()
"""Sent once on a node whose database differs from the majority's, by the thread that detected the difference.

The sender is None. Arguments: `node_id` (str), `index` (int, a log index at or before which the difference arose),
`tables` (a list of the names of the tables that differ, which may be empty) and `description` (str, a text for people
whose wording may change).
"""

damage_found = Signal()
"""Sent by the scrubber thread once for each corruption that it finds in the node's directory.

The sender is None. Arguments: `node_id` (str), `path` (str, the damaged file or its directory) and `description` (str,
a text for people whose wording may change).
"""

rows_changed = Signal()
"""Sent after commit, in log order, by the thread that follows the change feed.

That thread runs in the node's process and in any process that has called `raftlog.follow_changes()`. The sender is the
model, or None if the table has none. Arguments: `table`, `model`, `operation`, `keys` (a list of primary keys),
`columns`, `index`, `command` and `from_here`, as in `raftlog.Change` and `raftlog.ChangedRow`. If the rows are not
listed, `keys` is empty, and `changes_reset` follows for the model.
"""

changes_reset = Signal()
"""Sent by the thread that follows the change feed when the changed rows are unknown. Rebuild what depends on them.

The sender is a model if too many of its rows changed to be listed, or if its table was altered. The sender is None if
changes were missed, so that any row of any model may have changed. Argument: `index`, after which the feed continues.
"""


def send_logged(signal: Signal, logger: logging.Logger, **arguments: Any) -> None:
    """Send a signal to all receivers, logging any exceptions that they raise. Thread-safe."""
    for receiver, answer in signal.send_robust(**arguments):
        if isinstance(answer, Exception):
            text = f"signal receiver {receiver!r} failed. The signal will not be sent again"
            fields = log_fields("receiver_failed", about=repr(receiver), reason=type(answer).__name__)
            report_exception(logger, text, answer, extra=fields)
