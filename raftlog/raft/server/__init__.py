"""The threads of a node, and the monitor that they share (docs/internals/threads.md)."""
