"""Application processes, one on each host, which move money through the node of their host.

If that node is killed, its process waits for it to come back, while the other hosts' processes continue.
"""

import json
import subprocess
import sys
import threading
from collections.abc import Callable
from typing import Any

from raftlog.testing.processes import NodeProcess, ProcessCluster

OPENING_BALANCE = 1_000_000  # cents


def open_accounts(node: NodeProcess, count: int) -> dict[str, int]:
    """Open accounts with money in them, and return their IDs by name."""
    code = f"from demo_site.demo.writers import print_new_accounts; print_new_accounts({count})"
    accounts: dict[str, int] = json.loads(node.manage("shell", "-v", "0", "-c", code).splitlines()[-1])
    return accounts


def print_new_accounts(count: int) -> None:
    """Do the work of open_accounts(), in a process on the node's host."""
    from demo_site.bank.commands import open_account

    names = [f"account {number}" for number in range(1, count + 1)]
    sys.stdout.write(
        "\n" + json.dumps({name: open_account.propose(name=name, balance=OPENING_BALANCE) for name in names})
    )


class Writers:
    """A context manager that starts the processes, and feeds each of them from a thread.

    Args:
        next_write: gives the next write for `manage.py teller`, or None at the end. Any thread calls it.
        answered: gets each write with its answer: "paid", "refused" or an error. Any thread calls it.
    """

    def __init__(
        self,
        cluster: ProcessCluster,
        next_write: Callable[[], dict[str, Any] | None],
        answered: Callable[[dict[str, Any], str], None],
    ) -> None:
        self._next_write = next_write
        self._answered = answered
        self._stopping = threading.Event()
        self._processes = [start(node) for node in cluster]
        self._threads = [
            threading.Thread(target=self._feed, args=(process,), name=f"writer-{number}", daemon=True)
            for number, process in enumerate(self._processes)
        ]

    def __len__(self) -> int:
        return len(self._processes)

    def __enter__(self) -> Writers:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._stopping.set()
        for process in self._processes:
            process.terminate()
            process.wait()
        for thread in self._threads:
            thread.join(2)
        for process in self._processes:
            for pipe in (process.stdin, process.stdout):
                if pipe is not None:
                    pipe.close()

    def _feed(self, process: subprocess.Popen[str]) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        while not self._stopping.is_set() and (write := self._next_write()) is not None:
            try:
                process.stdin.write(json.dumps(write) + "\n")
                process.stdin.flush()
                answer = process.stdout.readline().strip() or "the process has ended"
            except (OSError, ValueError) as error:
                answer = f"{type(error).__name__}: {error}"
            if not self._stopping.is_set():
                self._answered(write, answer)


def start(node: NodeProcess) -> subprocess.Popen[str]:
    with node.log_file.with_name("teller.log").open("ab") as errors:
        return subprocess.Popen(
            [*node.command, "teller", "--skip-checks"],
            env=node.environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=errors,
            text=True,
        )
