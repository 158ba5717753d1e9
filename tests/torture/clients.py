"""The client processes of a torture run: started, killed, replaced and ended. For the main thread only."""

import random
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import NamedTuple

import msgspec

from raftlog.testing.processes import NodeProcess, ending_with_caller
from raftlog.utils import clock
from tests.torture.orm_client import LINGER

STOP_TIMEOUT = 60.0  # seconds, more than Work.give_up, because a call may last that long
HOLDER_WITHIN = 3.0  # seconds that a fault waits for a holder of the write lock


class Launch(NamedTuple):
    """A client process on the host of `node`. It runs `module`, which gets `work` from client_main()."""

    node: NodeProcess
    module: str
    work: msgspec.Struct
    environment: Mapping[str, str] = {}  # in addition to the node's


class Clients:
    """Keeps `count` client processes running. Each process has a new name, also if it replaces a killed one."""

    def __init__(self, directory: Path, count: int, launch: Callable[[str, int], Launch], prefix: str = "c") -> None:
        """`launch` is called with the name of a new process and its slot, which is below `count`."""
        self.directory = directory
        self._launch = launch
        self._prefix = prefix
        self._slots = [""] * count  # the newest client of each
        # Client -> its process. _start_one() adds, and _end() removes.
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        self._beside: dict[str, str] = {}  # client -> the node on its host; also of clients that have ended
        self.started = 0  # processes, with those that have ended
        self.take_write_lock = False  # whether they answer find_holder()
        directory.mkdir(parents=True, exist_ok=True)

    def start(self) -> None:
        """Start those that are missing."""
        for slot, name in enumerate(self._slots):
            if name not in self._running:
                self._start_one(slot)

    def _start_one(self, slot: int) -> None:
        self.started += 1
        name = self._slots[slot] = f"{self._prefix}{self.started}"
        node, module, work, environment = self._launch(name, slot)
        with (self.directory / f"{name}.log").open("wb") as output:
            process = subprocess.Popen(
                ending_with_caller(sys.executable, "-m", module),
                env={**node.environment, **environment},
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
        assert process.stdin is not None
        process.stdin.write(msgspec.json.encode(work) + b"\n")
        process.stdin.flush()
        self._running[name] = process
        self._beside[name] = node.node_id

    def find_holder(self) -> tuple[str, str]:
        """Ask the next holder of the write lock to linger. Returns it and its node, or ("", "") if there is none."""
        request, until = self.directory / LINGER, clock.monotonic() + HOLDER_WITHIN
        request.touch()
        while self.take_write_lock and request.exists() and clock.monotonic() < until:
            clock.sleep(0.005)
        request.unlink(missing_ok=True)
        for answer in self.directory.glob(f"*.{LINGER}"):
            answer.unlink()
            if answer.stem in self._running:
                return answer.stem, self._beside[answer.stem]
        return "", ""

    def any_name(self, rng: random.Random) -> str:
        return rng.choice(self._slots)

    def pause_one(self, rng: random.Random, name: str = "") -> str:
        """Pause this client, or else any, with SIGSTOP. Returns its name."""
        name = name or self.any_name(rng)
        self.send_signal(name, signal.SIGSTOP)
        return name

    def resume(self, name: str) -> None:
        self.send_signal(name, signal.SIGCONT)

    def send_signal(self, name: str, number: int) -> None:
        """Send the signal, if the client still runs. Any thread may call this."""
        if process := self._running.get(name):
            process.send_signal(number)

    def kill_one(self, rng: random.Random) -> str:
        """Kill a client with SIGKILL, and start another one. Returns the killed client's name."""
        name = self.any_name(rng)
        self._end(name)
        self.start()
        return name

    def end_beside(self, node_id: str) -> None:
        """End all clients on this node's host, because the machine is set back. start() replaces them."""
        for name in [name for name in self._running if self._beside[name] == node_id]:
            self._end(name)

    def find_dead_processes(self) -> list[str]:
        """Replace clients that have ended by themselves. Returns a text for each."""
        found = []
        for name, process in list(self._running.items()):
            if process.poll() is not None:
                found.append(f"client {name} ended by itself with exit code {process.returncode}:\n{self.output(name)}")
                self._end(name)
                self.start()
        return found

    def stop(self) -> list[str]:
        """Let all clients finish their calls. Returns a text for each that does not end well."""
        found = []
        for process in self._running.values():
            assert process.stdin is not None
            process.stdin.close()
        deadline = clock.monotonic() + STOP_TIMEOUT
        for name, process in list(self._running.items()):
            try:
                code = process.wait(max(0.1, deadline - clock.monotonic()))
                if code:
                    found.append(f"client {name} ended with exit code {code}:\n{self.output(name)}")
            except subprocess.TimeoutExpired:
                found.append(f"client {name} did not end within {STOP_TIMEOUT:g} s:\n{self.output(name)}")
            self._end(name)
        return found

    def close(self) -> None:
        for name in list(self._running):
            self._end(name)

    def _end(self, name: str) -> None:
        process = self._running.pop(name)
        process.kill()
        process.wait()
        if process.stdin is not None:
            process.stdin.close()

    def output(self, name: str, lines: int = 20) -> str:
        text = (self.directory / f"{name}.log").read_text(errors="replace")
        return "\n".join(text.splitlines()[-lines:])
