"""Replaces the functions that read the clock, random numbers and the host name. Only worker.py uses this module.

While a `Run` is active, the functions return fixed values, or different fixed values under a condition, and record the
project line that called them. Without a `Run`, and in other threads, they behave as usual.

This module does not import Django, because it must be installed before other modules import the real functions by name.
"""

from __future__ import annotations

import ctypes
import datetime
import functools
import gc
import os
import platform
import random
import socket
import sys
import sysconfig
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from types import FrameType
from typing import Any, Final

MOMENT: Final = 1_735_689_600.123456  # seconds since the epoch, at the first call of a run
TICK: Final = 0.000001  # seconds between two readings of the clock
SHIFT: Final = 400 * 86_400 + 12_317.123457  # seconds under the condition "clock": every part of the date differs

_STDLIB: Final = tuple(
    {os.path.realpath(sysconfig.get_path(name)) + os.sep for name in ("stdlib", "platstdlib", "purelib", "platlib")}
)
_RAFTLOG: Final = str(Path(__file__).resolve().parents[2]) + os.sep
_CONTRIB: Final = os.path.join(_RAFTLOG, "contrib") + os.sep
_local = threading.local()  # `run`: the Run that this thread has entered


@functools.cache
def is_project(filename: str) -> bool:
    """Return whether a file belongs to the project or a contrib app, rather than Python, Django or raftlog's core."""
    path = os.path.realpath(filename)
    if path.startswith(_RAFTLOG):
        return path.startswith(_CONTRIB)
    is_library = path.startswith(_STDLIB) or f"{os.sep}site-packages{os.sep}" in path
    return not is_library and os.path.exists(path)


def sites_here() -> Iterator[str]:
    """file:line of each frame of the project, innermost first."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        if is_project(frame.f_code.co_filename):
            yield f"{frame.f_code.co_filename}:{frame.f_lineno}"
        frame = frame.f_back


class Run:
    """The clock and random generators of one run. Only the command's thread enters and modifies it.

    `conditions` are names from conditions.py. If `site` is set, they apply only to calls from that line.
    """

    def __init__(self, conditions: list[str], site: str) -> None:
        self.conditions = frozenset(conditions)
        self.site = site
        # Condition -> lines that have called one of its functions.
        self.sites: dict[str, set[str]] = {}
        self._calls = 0  # readings of the clock so far
        self._generators = {kind: (random.Random(1), random.Random(2)) for kind in ("random", "urandom")}

    def __enter__(self) -> Run:
        _local.run = self
        return self

    def __exit__(self, *_: object) -> None:
        _local.run = None

    def holds(self, condition: str) -> bool:
        """Record the calling line, and return whether the condition applies to it."""
        site = next(sites_here(), "")
        self.sites.setdefault(condition, set()).add(site)
        return condition in self.conditions and self.site in ("", site)

    def stopwatch(self) -> float:
        """Read the monotonic clock. A duration needs two readings, so a single-line condition does not affect it."""
        self._calls += 1
        is_shifted = "clock" in self.conditions and not self.site
        return MOMENT / 1_000 + self._calls * TICK + (SHIFT if is_shifted else 0.0)

    def time(self) -> float:
        shift = SHIFT if self.holds("clock") else 0.0
        self._calls += 1
        return MOMENT + self._calls * TICK + shift

    def generator(self, kind: str) -> random.Random:
        return self._generators[kind][self.holds("random")]

    def seed(self, *arguments: Any, **keywords: Any) -> None:
        """Replaces random.seed()."""
        for generator in self._generators["random"]:
            _real_seed(generator, *arguments, **keywords)


def current() -> Run | None:
    return getattr(_local, "run", None)


# Installing

_real_seed = random.Random.seed


def replace(module: Any, name: str, instead: Callable[[Run, Any], Any]) -> None:
    """Replace a function of a module. While a run is active, the result of `instead(run, real)` is called."""
    real = getattr(module, name)

    @functools.wraps(real)
    def either(*arguments: Any, **keywords: Any) -> Any:
        run = current()
        return (real if run is None else instead(run, real))(*arguments, **keywords)

    setattr(module, name, either)


def replace_classmethod(kind: type, name: str, instead: Callable[..., Any]) -> None:
    """Replace a class method of a class implemented in C, whose attributes cannot be set normally."""
    real = kind.__dict__[name]

    def either(cls: type, *arguments: Any, **keywords: Any) -> Any:
        run = current()
        if run is None:
            return real.__get__(None, cls)(*arguments, **keywords)
        return instead(run, cls, *arguments, **keywords)

    namespace = gc.get_referents(kind.__dict__)[0]
    namespace[name] = classmethod(either)
    ctypes.pythonapi.PyType_Modified(ctypes.py_object(kind))


def install() -> None:
    """Install the replacements. Call this once, at the start of a worker process."""
    _install_clock()
    _install_random()
    for module, name, values in (
        (socket, "gethostname", ("host-1", "host-2")),
        (platform, "node", ("host-1", "host-2")),
        (os, "getpid", (4321, 8765)),
    ):
        replace(module, name, lambda run, real, values=values: lambda: values[run.holds("host")])  # type: ignore[misc]


def _install_clock() -> None:
    replace(time, "time", lambda run, real: run.time)
    replace(time, "time_ns", lambda run, real: lambda: int(run.time() * 1_000_000) * 1_000)
    for name in ("monotonic", "perf_counter", "process_time"):
        replace(time, name, lambda run, real: run.stopwatch)
    for name in ("localtime", "gmtime", "ctime"):
        replace(time, name, lambda run, real: lambda seconds=None: real(run.time() if seconds is None else seconds))
    replace(time, "strftime", _strftime)
    replace_classmethod(datetime.datetime, "now", lambda run, cls, tz=None: cls.fromtimestamp(run.time(), tz))
    replace_classmethod(
        datetime.datetime, "utcnow", lambda run, cls: cls.fromtimestamp(run.time(), datetime.UTC).replace(tzinfo=None)
    )
    replace_classmethod(datetime.date, "today", lambda run, cls: cls.fromtimestamp(run.time()))


def _strftime(run: Run, real: Callable[..., str]) -> Callable[..., str]:
    return lambda text, moment=None: real(text, time.localtime() if moment is None else moment)


def _install_random() -> None:
    for name, value in list(vars(random).items()):
        if getattr(value, "__self__", None) is random._inst and name not in ("seed", "getstate", "setstate"):
            replace(random, name, lambda run, real, name=name: getattr(run.generator("random"), name))  # type: ignore[misc]
    replace(random, "seed", lambda run, real: run.seed)
    replace(os, "urandom", lambda run, real: run.generator("urandom").randbytes)
    random._urandom = os.urandom  # type: ignore[attr-defined]  # SystemRandom, and with it secrets
    uuid._generate_time_safe = None  # type: ignore[attr-defined]  # uuid1() by the replaced clock
    random.Random.seed = _seed  # type: ignore[assignment]


def _seed(generator: random.Random, a: Any = None, version: int = 2) -> None:
    """Replaces Random.seed(): without a seed, it takes one from the replaced os.urandom()."""
    if a is None and current() is not None and not isinstance(generator, random.SystemRandom):
        a = int.from_bytes(os.urandom(32), "big")
    _real_seed(generator, a, version)
