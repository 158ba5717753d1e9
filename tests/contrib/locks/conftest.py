"""Fixtures of the contrib apps' tests."""

from tests.contrib.locks.nodes import lock_node, one_lock_node

__all__ = ["lock_node", "one_lock_node"]
