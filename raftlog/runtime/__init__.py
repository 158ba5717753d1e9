"""The threads of a node, and the monitor that they share (docs/internals/threads.md)."""

from importlib.util import find_spec


def is_compiled() -> bool:
    """Whether this installation is the compiled build (docs/performance.md)."""
    spec = find_spec("raftlog.runtime.monitor")
    return spec is not None and not str(spec.origin).endswith(".py")
