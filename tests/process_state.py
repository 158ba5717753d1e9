"""The state of another process, on Linux and on macOS."""

import subprocess
import sys
from pathlib import Path


def state_of(pid: int) -> str:
    """The process's state: R, S, T (stopped), Z …, or "" if it does not exist."""
    if sys.platform != "linux":  # a minimal Linux has no ps
        return subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, text=True).stdout.strip()[:1]
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except FileNotFoundError:
        return ""


def is_stopped(pid: int) -> bool:
    """Whether SIGSTOP has taken effect. Linux stops each thread separately."""
    threads = [int(path.name) for path in Path(f"/proc/{pid}/task").iterdir()] if sys.platform == "linux" else [pid]
    return all(state_of(thread) == "T" for thread in threads)
