"""`current_node()` gives the node that runs in this process, if one does. node/run.py sets it."""

from __future__ import annotations

from typing import Any

# None: no node runs in this process. Changes: set_current_node(). Any thread may read it, with no lock.
_node: Any = None


def current_node() -> Any:
    """A raftlog.node.node.Node. None: no node runs in this process."""
    return _node


def set_current_node(node: Any) -> None:
    global _node
    _node = node
