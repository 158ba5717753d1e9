"""Samples the memory, descriptors, threads and disk space of processes, and decides whether they grow without bound.

A process that is killed and started again has two lives, with samples of their own. The first half of a life is
warm-up. The
slope of the second half decides: above ALLOWED an hour the measure "grows", else it is "bounded". The slope is the
median over all pairs of samples (Theil and Sen), so a few high samples do not change it.

A life is not judged if it is shorter than half of the run, or has fewer than MIN_SAMPLES in its second half.
"""

from __future__ import annotations

import dataclasses
import os
import statistics
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

MIB: Final = 1 << 20
MIN_SAMPLES: Final = 12
MAX_JUDGED: Final = 400  # of a long life every so many-th sample is judged: pairs are many
# Measure -> (unit, by how many units an hour it may rise).
ALLOWED: Final = {
    "resident memory": ("MiB resident", 16.0),
    "descriptors": ("descriptors", 8.0),
    "threads": ("threads", 4.0),
    "disk": ("MiB on disk", 32.0),
}
JUDGED_SHARE: Final = 0.5  # of the run, that a life must have lasted

Sample = tuple[float, float]  # seconds, value


@dataclasses.dataclass(frozen=True)
class Trend:
    """Of one life. `slope`: units an hour, None where it is not judged, and then `why` says why."""

    measure: str
    slope: float | None = None
    why: str = ""

    @property
    def allowed(self) -> float:
        """Units an hour."""
        return ALLOWED[self.measure][1]

    @property
    def is_bounded(self) -> bool | None:
        return None if self.slope is None else self.slope <= self.allowed

    @property
    def word(self) -> str:
        return {None: "not judged", True: "bounded", False: "grows"}[self.is_bounded]


def judge(measure: str, life: Sequence[Sample], run_seconds: float) -> Trend:
    """By the rule above. Raises KeyError: there is no such measure."""
    lasted = length(life)
    if lasted < JUDGED_SHARE * run_seconds:
        return Trend(measure, why=f"its longest life had {lasted / 60:.1f} of {run_seconds / 60:.1f} minutes")
    middle = life[0][0] + lasted / 2
    last = [sample for sample in life if sample[0] >= middle]
    if len(last) < MIN_SAMPLES:
        return Trend(measure, why=f"{len(last)} samples in the second half of its life, {MIN_SAMPLES} are needed")
    return Trend(measure, 3600 * slope(last))


def slope(samples: Sequence[Sample]) -> float:
    """Units a second, by Theil and Sen."""
    used = samples[:: -(-len(samples) // MAX_JUDGED)]
    return statistics.median(
        (later - value) / (then - moment)
        for number, (moment, value) in enumerate(used)
        for then, later in used[number + 1 :]
    )


def length(life: Sequence[Sample]) -> float:
    """Seconds from its first sample to its last; 0.0 of none."""
    return life[-1][0] - life[0][0] if life else 0.0


def of_process(pid: int) -> dict[str, float]:
    """Measure -> value now, but for the disk (proc(5)). Raises OSError: there is no such process any more."""
    fields = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    if "VmRSS" not in fields:
        raise ProcessLookupError(f"process {pid} has ended")
    return {
        "resident memory": int(fields["VmRSS"].split()[0]) / 1024,
        "descriptors": float(len(os.listdir(f"/proc/{pid}/fd"))),
        "threads": float(fields["Threads"]),
    }


def cpu_seconds(pid: int) -> float:
    """CPU time of a process so far, with that of its threads that have ended (proc(5), utime and stime).

    Raises OSError if there is no such process.
    """
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def family(pid: int) -> Iterator[int]:
    """The process and all that it has started and that still run."""
    yield pid
    try:
        for task in Path(f"/proc/{pid}/task").iterdir():
            for child in (task / "children").read_text().split():
                yield from family(int(child))
    except OSError:
        return  # it has ended meanwhile


def family_cpu(pid: int) -> float:
    """CPU time of the whole family so far, with that of members who have ended and were waited for."""
    found = 0
    for member in family(pid):
        try:
            fields = Path(f"/proc/{member}/stat").read_text().rpartition(")")[2].split()
        except OSError:
            continue  # its parent has its time now
        found += sum(map(int, fields[11:15]))
    return found / os.sysconf("SC_CLK_TCK")


def peak_memory(pid: int) -> float:
    """The most that was resident at one time, in MiB (proc(5), VmHWM). Raises OSError."""
    fields = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return int(fields["VmHWM"].split()[0]) / 1024


def disk(directory: Path) -> float:
    """MiB that the files under `directory` take, as allocated. Files may come and go meanwhile."""
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            try:
                total += os.stat(os.path.join(parent, name)).st_blocks * 512
            except FileNotFoundError:
                continue  # removed between the two calls, so it takes nothing
    return total / MIB


class Samples:
    """Samples by process, measure and life. Disk space has only one life, because files outlive their process."""

    def __init__(self) -> None:
        self.lives: dict[tuple[str, str], list[list[Sample]]] = {}
        self._pids: dict[str, int] = {}

    def take(self, moment: float, process: str, pid: int | None, directory: Path | None = None) -> None:
        """One sample of what runs; what does not run has none, but its `directory` has."""
        if directory is not None:
            self.lives.setdefault((process, "disk"), [[]])[-1].append((moment, disk(directory)))
        if pid is None:
            return
        try:
            used = of_process(pid)
        except OSError:
            return  # it was killed just now: the next sample is of the one that comes after it
        is_new = self._pids.get(process) != pid
        self._pids[process] = pid
        for measure, value in used.items():
            lives = self.lives.setdefault((process, measure), [])
            if is_new:
                lives.append([])
            lives[-1].append((moment, value))

    def trends(self, run_seconds: float) -> dict[tuple[str, str], Trend]:
        """Of the longest life of each process."""
        return {
            (process, measure): judge(measure, max(lives, key=length), run_seconds)
            for (process, measure), lives in self.lives.items()
        }
