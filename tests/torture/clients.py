"""The client processes of a torture run: started, killed, replaced and ended. For the main thread only."""

from __future__ import annotations

import os
import random
import signal
import subprocess
import sys
from pathlib import Path

import msgspec

from raftlog.runtime import clock
from raftlog.testing.processes import LAUNCHER, NodeProcess, ProcessCluster
from tests.torture.asking import NodeAddress, Work
from tests.torture.orm_client import LINGER, OrmWork

STOP_TIMEOUT = 60.0  # seconds, more than Work.give_up, because a call may last that long
HOLDER_WITHIN = 3.0  # seconds that a fault waits for a holder of the write lock


class Clients:
    """Keeps `count` client processes running. Each process has a new name, also if it replaces a killed one."""

    def __init__(
        self, cluster: ProcessCluster, directory: Path, count: int, threads: int, seed: int, *, orm: bool = False
    ) -> None:
        """With `orm`, each client is an application with the ORM beside one node. Otherwise it proposes commands."""
        self._cluster = cluster
        self._orm = orm
        self.directory = directory
        self._count = count
        self._threads = threads
        self._seed = seed
        # Client -> its process. _start_one() adds, and _end() removes.
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        self._beside: dict[str, str] = {}  # client -> the node on its host; also of clients that have ended
        self.started = 0  # processes, with those that have ended
        directory.mkdir(parents=True, exist_ok=True)

    def start(self) -> None:
        """Start those that are missing."""
        while len(self._running) < self._count:
            self._start_one()

    def _start_one(self) -> None:
        names = list(self._cluster.nodes)
        node = self._cluster[names[self.started % len(names)]]
        self.started += 1
        name = f"c{self.started}"
        module, work = self._work(name, node)
        launch = [sys.executable, "-I", "-S", "-c", LAUNCHER, str(os.getpid())]
        with (self.directory / f"{name}.log").open("wb") as output:
            process = subprocess.Popen(
                [*launch, sys.executable, "-m", module],
                env=node.environment,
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

    def _work(self, name: str, node: NodeProcess) -> tuple[str, Work | OrmWork]:
        record = str(self.directory / f"{name}.jsonl")
        if self._orm:
            orm_work = OrmWork(name, self._seed, node.node_id, record, threads=self._threads)
            orm_work.only_skew = "RAFTLOG_TORTURE_MUTATION" in node.environment
            is_postgresql = "RAFTLOG_TORTURE_POSTGRESQL" in node.environment
            return f"tests.torture.{'postgresql' if is_postgresql else 'orm'}_client", orm_work
        work = Work(
            client=name,
            seed=self._seed,
            cluster=node.settings.cluster,
            secret_keys=[key.decode() for key in node.settings.secret_keys],
            nodes={n.node_id: NodeAddress(str(n.settings.socket_path), str(n.database)) for n in self._cluster},
            attached=node.node_id,
            record=record,
            threads=self._threads,
            public=self.started % 2 == 0,
        )
        return "tests.torture.client", work

    def find_holder(self) -> tuple[str, str]:
        """Ask the next holder of the write lock to linger. Returns it and its node, or ("", "") if there is none."""
        request, until = self.directory / LINGER, clock.monotonic() + HOLDER_WITHIN
        request.touch()
        while self._orm and request.exists() and clock.monotonic() < until:
            clock.sleep(0.005)
        request.unlink(missing_ok=True)
        for answer in self.directory.glob(f"*.{LINGER}"):
            answer.unlink()
            if answer.stem in self._running:
                return answer.stem, self._beside[answer.stem]
        return "", ""

    def pause_one(self, rng: random.Random, name: str = "") -> str:
        """Pause this client, or else any, with SIGSTOP. Returns its name."""
        name = name or rng.choice(sorted(self._running))
        self._running[name].send_signal(signal.SIGSTOP)
        return name

    def resume(self, name: str) -> None:
        """Resume the client with SIGCONT, if it still runs."""
        if name in self._running:
            self._running[name].send_signal(signal.SIGCONT)

    def kill_one(self, rng: random.Random) -> str:
        """Kill a client with SIGKILL, and start another one. Returns the killed client's name."""
        name = rng.choice(sorted(self._running))
        self._end(name)
        self._start_one()
        return name

    def end_beside(self, node_id: str) -> None:
        """End all clients on this node's host, because the machine is set back. start() replaces them."""
        for name in [name for name in self._running if self._beside[name] == node_id]:
            self._end(name)

    def look_for_the_dead(self) -> list[str]:
        """Replace clients that have ended by themselves. Returns a text for each."""
        found = []
        for name, process in list(self._running.items()):
            if process.poll() is not None:
                found.append(f"client {name} ended by itself with exit code {process.returncode}:\n{self.output(name)}")
                self._end(name)
                self._start_one()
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
