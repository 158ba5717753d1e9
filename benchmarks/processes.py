"""Starts the processes of a measured system, reads their CPU time, and ends them."""

import ctypes
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

START_TIMEOUT: Final = 120.0  # seconds
POLL_INTERVAL: Final = 0.05
_PR_SET_PDEATHSIG: Final = 1


class ProcessFailed(Exception):
    """A process has ended, or was not ready in time."""


class Processes:
    """Processes that run in `directory`. They end with the `with` block, or with the thread that started them."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.running: dict[str, subprocess.Popen[Any]] = {}

    def __enter__(self) -> Processes:
        return self

    def __exit__(self, *exc_info: object) -> None:
        for name, process in reversed(self.running.items()):
            if name.startswith("postgres"):  # after SIGKILL, its shared memory would remain
                process.send_signal(signal.SIGQUIT)
                with suppress(subprocess.TimeoutExpired):
                    process.wait(10)
            for pid in list(family(process.pid)) if process.poll() is None else ():
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            process.communicate()

    def start(self, name: str, command: Sequence[Any], **options: Any) -> subprocess.Popen[Any]:
        """Start a process, whose output goes to NAME.log. `options` are for Popen."""
        prctl = ctypes.CDLL(None).prctl
        with (self.directory / f"{name}.log").open("ab") as log:
            self.running[name] = subprocess.Popen(
                list(map(str, command)),
                cwd=self.directory,
                # Linux may share the cores equally among sessions, and each PostgreSQL process starts its own.
                start_new_session=True,
                preexec_fn=lambda: prctl(_PR_SET_PDEATHSIG, signal.SIGKILL),
                **{"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log, **options},
            )
        return self.running[name]

    def run(self, command: Sequence[Any], **options: Any) -> str:
        """Run a command to its end and return its output. Raises ProcessFailed."""
        words = list(map(str, command))
        options |= {"stdin": subprocess.DEVNULL, "cwd": self.directory, "timeout": START_TIMEOUT}
        done = subprocess.run(words, capture_output=True, text=True, check=False, **options)
        if done.returncode:
            raise ProcessFailed(f"{' '.join(words)[:200]} failed: {(done.stdout + done.stderr)[-600:]}")
        return done.stdout

    def check(self) -> None:
        """Raise ProcessFailed if a process has ended."""
        for name, process in self.running.items():
            if process.poll() is not None:
                output = (self.directory / f"{name}.log").read_text(errors="replace")[-1500:].strip()
                raise ProcessFailed(f"{name} ended with status {process.returncode}: {output}")

    def wait_until(self, condition: Callable[[], Any], what: str) -> Any:
        """Return the first true result of `condition`, which may raise until then. Raises ProcessFailed."""
        deadline, last_error = time.monotonic() + START_TIMEOUT, ""
        while time.monotonic() < deadline:
            self.check()
            try:
                if result := condition():
                    return result
            except Exception as error:  # noqa: BLE001  (of any client library)
                last_error = f": {error}"
            time.sleep(POLL_INTERVAL)
        raise ProcessFailed(f"waited {START_TIMEOUT:g} s in vain until {what}{last_error}")


def family(pid: int) -> Iterator[int]:
    """Yield a process and its living descendants."""
    yield pid
    with suppress(OSError):  # it has ended
        for task in Path(f"/proc/{pid}/task").iterdir():
            with suppress(OSError):
                for child in (task / "children").read_text().split():
                    yield from family(int(child))


def cpu_seconds(pid: int, *, with_children: bool = False) -> float:
    """Return a process's CPU time, optionally with that of the children that it has waited for. Raises OSError."""
    clock = ctypes.c_int()  # unlike /proc, which counts ticks of 10 ms, it counts nanoseconds
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    own = time.clock_gettime(clock.value)
    if not with_children:
        return own
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return own + sum(map(int, fields[13:15])) / os.sysconf("SC_CLK_TCK")


def family_cpu_seconds(pid: int) -> float:
    """Return the CPU time of a process and all its descendants, including those that have ended."""
    total = 0.0
    for member in family(pid):
        with suppress(OSError):  # its parent has its time now
            total += cpu_seconds(member, with_children=True)
    return total


def resident_megabytes(pid: int) -> tuple[float, float]:
    """Return a process's resident memory, and the part of it that no other process shares. Raises OSError."""
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()[1:]
    kilobytes = {name: int(size) for name, size, _ in map(str.split, lines)}
    return kilobytes["Rss:"] / 1024, (kilobytes["Private_Clean:"] + kilobytes["Private_Dirty:"]) / 1024
