"""Namespaces without a route out, in which container engines cannot change the machine's firewall or mounts.

Everything in the sandbox ends with the process that made it. While it runs, its script `enter` runs a command inside.
`python -m tests.containers.sandbox` prints why this machine cannot run the tests, if it cannot.
"""

import contextlib
import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from tests.waiting import wait_until

CGROUPS = Path("/sys/fs/cgroup")
UNSHARE = ["unshare", "--net", "--mount", "--uts", "--ipc", "--cgroup", "--pid", "--kill-child", "--mount-proc"]
CPU_SHARES = 10 * 1024  # about its number of busy processes. By default, all of them together would count as one
COMMAND_TIMEOUT = 300  # seconds


def why_unsupported() -> str:
    if sys.platform != "linux" or os.geteuid() != 0:
        return "container engines need root on Linux"
    for program in ("apt-get", "micromamba", "unshare", "nsenter", "pgrep"):
        if not shutil.which(program):
            return f"fetching and isolating the container engines needs {program}"
    if not os.access(CGROUPS / "memory" / "tasks", os.W_OK):
        return f"the sandbox for container engines needs writable cgroups of version 1 in {CGROUPS}"
    if "overlay" not in Path("/proc/filesystems").read_text():
        return "container engines need the kernel module overlay"
    tried = subprocess.run([*UNSHARE, "true"], capture_output=True, text=True, check=False)
    return f"container engines need new namespaces: {tried.stderr.strip()}" if tried.returncode else ""


class Sandbox:
    def __init__(self, directory: Path, pid: int) -> None:
        self.directory = directory
        self.network_namespace = f"/proc/{pid}/ns/net"

    def attempt(self, script: str, *, cwd: Path | None = None, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run a shell script inside, up to its first command that fails."""
        return subprocess.run(
            [self.directory / "enter", "timeout", str(COMMAND_TIMEOUT), "bash", "-exo", "pipefail", "-c", script],
            cwd=cwd or self.directory,
            input=stdin,
            capture_output=True,
            text=True,
            check=False,
        )

    def run(self, script: str, *, cwd: Path | None = None, stdin: str = "") -> str:
        """Run a shell script that must succeed, and return its output."""
        done = self.attempt(script, cwd=cwd, stdin=stdin)
        assert done.returncode == 0, f"exit code {done.returncode}\n{done.stdout}\n{done.stderr}"
        return done.stdout

    def wait_for(self, script: str) -> None:
        """Repeat a shell command until it succeeds."""
        self.run(f"set +x; until output=$({{ {script}; }} 2>&1); do sleep 1; done")

    def start(self, name: str, command: str) -> int:
        """Start a daemon that writes to NAME.log, and return the process ID that it has inside."""
        return int(self.run(f"setsid {command} >{name}.log 2>&1 & echo $!"))


@contextlib.contextmanager
def open_sandbox(directory: Path, environment: dict[str, str]) -> Iterator[Sandbox]:
    with _cgroups() as groups:
        join = "".join(f"echo $$ >{shlex.quote(str(group))}/cgroup.procs\n" for group in groups.values())
        first = shlex.join([*UNSHARE, "bash", str(Path(__file__).with_suffix(".sh")), *filter(None, groups)])
        with subprocess.Popen(
            ["sh", "-ec", f"{join}exec {first}"],
            cwd=directory,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        ) as unshare:
            assert unshare.stdout.readline() == b"ready\n", "the sandbox did not start"
            pid = int(subprocess.check_output(["pgrep", "--parent", str(unshare.pid)]))
            variables = shlex.join(f"{name}={value}" for name, value in environment.items())
            enter = directory / "enter"
            enter.write_text(f'#!/bin/sh -e\n{join}exec nsenter -t {pid} -a env -i -C "$PWD" {variables} "$@"\n')
            enter.chmod(0o700)
            yield Sandbox(directory, pid)
    shutil.rmtree(directory / "var/lib")  # the volumes; the logs remain


@contextlib.contextmanager
def _cgroups() -> Iterator[dict[str, Path]]:
    """Yield controllers -> a new group below this process's, whose limits therefore still apply."""
    groups = {}
    try:
        for line in Path("/proc/self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            parent = CGROUPS / (controllers.removeprefix("name=") or "unified") / path.lstrip("/")
            if not parent.exists():
                continue
            groups[controllers] = group = parent / f"raftlog-{os.getpid()}"
            group.mkdir()
            if controllers == "cpuset":
                for name in ("cpuset.cpus", "cpuset.mems"):
                    (group / name).write_text((parent / name).read_text())
            if "cpu" in controllers.split(","):
                (group / "cpu.shares").write_text(str(CPU_SHARES))
        yield groups
    finally:
        wait_until(lambda: all(map(_try_to_remove, groups.values())), "the end of the sandbox's processes")


def _try_to_remove(group: Path) -> bool:
    with contextlib.suppress(OSError):
        for directory, _, _ in os.walk(group, topdown=False):
            os.rmdir(directory)
    return not group.exists()


if __name__ == "__main__":
    print(why_unsupported())
