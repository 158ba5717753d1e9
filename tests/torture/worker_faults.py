"""Kills or suspends the command worker of a node.

A signal from outside rarely arrives during a function that takes a millisecond. The nemesis can therefore also leave a
file, which makes the next call send the signal to its own process.
"""

import os
import signal
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftlog.client.in_command import in_command
from raftlog.conf import load_settings
lazy from raftlog.testing.processes import NodeProcess

SIGNALS: Final = {"worker_killed": signal.SIGKILL, "worker_frozen": signal.SIGSTOP}


def meet_worker_fault() -> None:
    """A command calls this after its changes."""
    if in_command.get():
        for kind, number in SIGNALS.items():
            with suppress(FileNotFoundError):
                (load_settings().data_dir.parent / kind).unlink()
                os.kill(os.getpid(), number)


def start(node: NodeProcess, kind: str, *, during_call: bool) -> None:
    if during_call:
        (node.directory / kind).touch()
    else:
        signal_workers(node, SIGNALS[kind])


def end(node: NodeProcess) -> None:
    for kind in SIGNALS:
        (node.directory / kind).unlink(missing_ok=True)
    signal_workers(node, signal.SIGCONT)


def signal_workers(node: NodeProcess, number: int) -> None:
    """The workers are the children of the node's fork server."""
    if node.process is not None and node.is_running:
        for pid in _children_of(_children_of({node.process.pid})):
            with suppress(ProcessLookupError):
                os.kill(pid, number)


def _children_of(parents: set[int]) -> set[int]:
    children = set()
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError):  # the process has ended
            _state, parent, *_ = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
            if int(parent) in parents:
                children.add(int(pid))
    return children
