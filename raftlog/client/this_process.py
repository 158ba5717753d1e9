"""`current_node()` returns the node that runs in this process, if any. node/run.py sets it."""

from typing import Any

# Any thread may read this without a lock.
_node: Any = None


def current_node() -> Any:
    """Return this process's raftlog.node.node.Node, or None."""
    return _node


def set_current_node(node: Any) -> None:
    global _node
    _node = node
