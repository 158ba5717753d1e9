"""The CPU time of each thread of a process, its waits for a core, and its switches of context (proc(5))."""

import dataclasses
import os
import re
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path


@dataclasses.dataclass(frozen=True)
class Used:
    """What a thread has used.

    `cpu` is its CPU time, and `waited` the time for which it could run but had no core, both in seconds. `slept` counts
    the context switches because it had to wait for something, and `pushed` those because another thread was given its
    core.
    """

    cpu: float = 0.0
    waited: float = 0.0
    slept: int = 0
    pushed: int = 0

    @property
    def switches(self) -> int:
        return self.slept + self.pushed

    def __add__(self, other: Used) -> Used:
        return Used(
            self.cpu + other.cpu, self.waited + other.waited, self.slept + other.slept, self.pushed + other.pushed
        )

    def __sub__(self, other: Used) -> Used:
        return Used(
            self.cpu - other.cpu, self.waited - other.waited, self.slept - other.slept, self.pushed - other.pushed
        )


def parse(schedstat: str, status: str) -> Used:
    """Parse the `schedstat` and `status` files of one thread.

    Raises KeyError or ValueError if they have another format.
    """
    cpu, waited, _ = (int(field) for field in schedstat.split())
    fields = dict(line.split(":", 1) for line in status.splitlines() if ":" in line)
    return Used(
        cpu / 1e9, waited / 1e9, int(fields["voluntary_ctxt_switches"]), int(fields["nonvoluntary_ctxt_switches"])
    )


def of_process(pid: int) -> dict[int, Used]:
    """Return what each thread of a process has used since it began, by thread ID.

    Threads may come and go meanwhile. Raises OSError.
    """
    found = {}
    for name in os.listdir(f"/proc/{pid}/task"):
        directory = Path(f"/proc/{pid}/task/{name}")
        try:
            found[int(name)] = parse((directory / "schedstat").read_text(), (directory / "status").read_text())
        except FileNotFoundError, ProcessLookupError:
            continue  # it has ended since it was listed
    return found


def since(before: Mapping[int, Used], after: Mapping[int, Used]) -> dict[int, Used]:
    """Return what each thread in `after` has used since `before`. A new thread counts from zero."""
    return {thread: used - before.get(thread, Used()) for thread, used in after.items()}


def by_name(used: Mapping[int, Used], names: Mapping[int, str]) -> dict[str, Used]:
    """Add up the usage of each group of threads, and return the busiest group first.

    Threads without a name count as "other".
    """
    found: dict[str, Used] = {}
    for thread, each in used.items():
        name = group(names.get(thread, "other"))
        found[name] = found.get(name, Used()) + each
    return dict(sorted(found.items(), key=lambda item: -item[1].cpu))


def whole(used: Iterable[Used]) -> Used:
    return sum(used, Used())


_GROUPS: tuple[tuple[str, Callable[[re.Match[str]], str]], ...] = (
    (r"MainThread", lambda match: "event loop"),
    (r"raftlog-request.*", lambda match: "requests"),
    (r"raftlog-peer-events.*", lambda match: "peer events"),
    (r"raftlog-[^-]+-service-.+", lambda match: "service threads"),
    (r"raftlog-[^-]+-sender-.+", lambda match: "senders to slow peers"),
    (r"raftlog-[^-]+-peer-.+", lambda match: "peer threads"),
    (r"raftlog-[^-]+-(.+)", lambda match: match[1]),
)


def group(name: str) -> str:
    """Return the name of the group that a thread belongs to, whatever its node and number.

    For example, "raftlog-a-peer-b" is one of the "peer threads".
    """
    for pattern, word in _GROUPS:
        if match := re.fullmatch(pattern, name):
            return word(match)
    return name
