"""Compares a worker's memory with the limit of its container or service, on Linux (rule: suspect calls).

With cgroup v2, Kubernetes kills all processes of a container that reaches its limit, so the node must end the worker
first. Only anonymous memory counts, because the kernel frees the page cache before it kills anything. RLIMIT_AS would
not do: it counts address space, of which threads and mapped files reserve far more than they use.
"""

import mmap
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

PROC: Final = Path("/proc")
CGROUPS: Final = Path("/sys/fs/cgroup")
# Shares of the memory that the other processes leave free. Above the first, a worker is replaced between two batches,
# so that a slow leak fails no call. Above the second, it is killed.
REPLACE_SHARE: Final = 0.6
KILL_SHARE: Final = 0.75
KILL_SHARE_WITH_HOOKS: Final = 0.9  # takes the place of the second while the worker has unfinished hooks
MIN_SHARE: Final = 0.1  # of the limit, below which the worker is not the cause of a shortage
_UNLIMITED: Final = 1 << 60  # cgroup v1 shows a larger number if there is no limit


class MemoryLimit(NamedTuple):
    """The limit of one cgroup. All sizes are in bytes."""

    size: int
    path: Path  # of the file with that size
    usage_field: str  # the line of memory.stat with the anonymous memory of all processes

    def describe_excess(self, used: int, share: float) -> str:
        """Return a message if a worker has more than its share of the memory, and otherwise "".

        `used` is the number of bytes that the worker has allocated. It may have `share` of what is available to it.
        """
        if used < MIN_SHARE * self.size:
            return ""
        try:
            size = int(self.path.read_text())  # a running container can be resized
            fields = dict(line.split() for line in self.path.with_name("memory.stat").read_text().splitlines())
            used_by_others = max(int(fields[self.usage_field]) - used, 0)
        except OSError, ValueError, KeyError:
            return ""
        allowed = int(max(share * (size - used_by_others), MIN_SHARE * size))
        if used <= allowed:
            return ""
        return (
            f"had allocated {used >> 20} MiB, and may have {allowed >> 20} MiB of the container's {size >> 20} MiB. "
            "Process less data in one call, or raise the container's memory limit"
        )


def find_limit() -> MemoryLimit | None:
    """Return the lowest limit of this process's cgroup and its ancestors, if there is any."""
    limits = []
    with suppress(OSError):
        for line in (PROC / "self/cgroup").read_text().splitlines():
            _, controllers, group = line.split(":", 2)
            if not controllers:
                limits += list(_limits(CGROUPS, group, "memory.max", "anon"))
            elif "memory" in controllers.split(","):
                limits += list(_limits(CGROUPS / "memory", group, "memory.limit_in_bytes", "total_rss"))
    return min(limits, default=None)


def _limits(root: Path, group: str, file_name: str, usage_field: str) -> Iterator[MemoryLimit]:
    """Yield the memory limits of a cgroup and its ancestors.

    A container may see its own cgroup at `root`, whatever path `group` has.
    """
    relative = Path(group.lstrip("/"))
    for directory in (relative, *relative.parents):
        path = root / directory / file_name
        with suppress(OSError, ValueError):  # cgroup v2 shows "max" if there is no limit
            if (size := int(path.read_text())) < _UNLIMITED:
                yield MemoryLimit(size, path, usage_field)


def anonymous_memory(pid: int) -> int:
    """Return the bytes that a process has in memory apart from files, or 0 if that is unknown."""
    try:
        _, resident, of_files, *_ = (PROC / str(pid) / "statm").read_text().split()
    except OSError, ValueError:
        return 0
    return (int(resident) - int(of_files)) * mmap.PAGESIZE
