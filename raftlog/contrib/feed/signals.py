"""The signals of the change feed. Exceptions raised by receivers are logged and otherwise ignored."""

from django.dispatch import Signal

__all__ = ["changes_reset", "rows_changed"]

rows_changed = Signal()
"""Sent after commit, in log order, by the thread that follows the change feed.

That thread runs in the node's process and in any process that has called `follow_changes()`. The sender is the
model, or None if the table has none. Arguments: `table`, `model`, `operation`, `keys` (a list of primary keys),
`columns`, `index`, `command` and `from_here`, as in `Change` and `ChangedRow`. If the rows are not
listed, `keys` is empty, and `changes_reset` follows for the model.
"""

changes_reset = Signal()
"""Sent by the thread that follows the change feed when the changed rows are unknown. Rebuild what depends on them.

The sender is a model if too many of its rows changed to be listed, or if its table was altered. The sender is None if
changes were missed, so that any row of any model may have changed. Argument: `index`, after which the feed continues.
"""
