"""Three hosts with one database, as an application sees them: what ha.py compares. Each system has a file of its own.

Applications reach their server by a socket file, as they reach a node of raftlog.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any, Final, Protocol

from benchmarks.nodes import SETTINGS
from benchmarks.systems.servers import ServerFailed, Servers

COMMAND_TIMEOUT: Final = 120.0  # seconds for one command of a server's own tools


class Hosts(Protocol):
    """Three running servers: a, which takes writes first, b and c."""

    def application(self, host: str) -> Mapping[str, str]:
        """The environment of an application on this host."""

    def cpu(self) -> float:
        """Seconds of CPU time that all servers have used so far."""

    def lose_first(self) -> float:
        """Kill the server on a, and do at once what a tool that watches it would do. Returns when it was gone."""


class Replicated(Protocol):
    @property
    def name(self) -> str:
        """The name of the system in the rows."""

    @property
    def durability(self) -> str:
        """The meaning of a commit."""

    def missing(self) -> str:
        """The command that installs what it lacks on this machine. "": it can be measured."""

    def start(self, directory: Path) -> AbstractContextManager[Hosts]:
        """Run its servers inside the block. The database has the tables of benchmarks.site. Raises ServerFailed."""


class Servable(Hosts, Protocol):
    def begin(self) -> None:
        """Start the servers, with an empty database. Raises ServerFailed."""


@contextmanager
def served(make: Callable[[Path, Servers], Servable], directory: Path) -> Iterator[Hosts]:
    """Run the servers inside the block. Their database has the tables. Raises ServerFailed."""
    with Servers(directory) as servers:
        hosts = make(directory, servers)
        hosts.begin()
        migrate(hosts.application("a"))
        yield hosts


def application(database: Mapping[str, Any]) -> dict[str, str]:
    """The environment of an application with these settings of its database."""
    options = {"RAFTLOG_OPTIONS": "{}", "RAFTLOG_BENCH_DATABASE": json.dumps(database)}
    return {**os.environ, "DJANGO_SETTINGS_MODULE": SETTINGS, **options}


def migrate(environment: Mapping[str, str]) -> None:
    """Make the tables. Raises ServerFailed."""
    run([sys.executable, "-m", "django", "migrate", "--run-syncdb", "--verbosity=0", "--skip-checks"], environment)


def run(command: Sequence[str], environment: Mapping[str, str] | None = None) -> None:
    """Raises ServerFailed with what the command said."""
    done = subprocess.run(
        command,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=COMMAND_TIMEOUT,
        check=False,
    )
    if done.returncode:
        raise ServerFailed(f"{' '.join(command)[:200]} ended with {done.returncode}: {done.stderr[-500:]}")


def as_user(user: str, command: Sequence[str]) -> list[str]:
    """The command, as this user if root runs the benchmark: database servers refuse to be root."""
    if os.geteuid():
        return list(command)
    return ["/usr/bin/setpriv", f"--reuid={user}", f"--regid={user}", "--init-groups", "--pdeathsig=KILL", *command]


def give(directory: Path, user: str) -> None:
    """Make the directory, for this user if root runs the benchmark."""
    directory.mkdir(parents=True)
    if not os.geteuid():
        shutil.chown(directory, user)
