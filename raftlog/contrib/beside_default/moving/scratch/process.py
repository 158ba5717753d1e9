"""Starts the worker, follows its progress, and cleans up if the worker could not."""

import os
import secrets
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import IO

import msgspec
from django.db import connections

from raftlog.contrib.beside_default.moving.scratch.databases import VENDORS, ScratchDatabases, migrated_aliases
from raftlog.contrib.beside_default.moving.scratch.messages import (
    OPTION,
    ScratchJob,
    ScratchProgress,
    ScratchResult,
    not_checked,
)
from raftlog.utils import program


def migrate_scratch_databases(on_progress: Callable[[int, int, str], object]) -> ScratchResult:
    """Return what fails when empty databases are migrated with this code, and what could not be checked."""
    for alias in migrated_aliases():
        if connections[alias].vendor not in VENDORS:
            return ScratchResult(warnings=[not_checked(f"{alias!r} is neither SQLite nor PostgreSQL")])
    token = secrets.token_hex(8)
    databases = ScratchDatabases(Path(tempfile.mkdtemp(prefix=f"raftlog-dry-run-{token}-")), token)
    result, remaining = None, []
    with tempfile.TemporaryFile() as printed:
        try:
            result = _run_worker(databases, printed, on_progress)
        finally:
            if result is None:
                remaining = databases.remove(list(migrated_aliases()))
        if result is not None:
            return result
        printed.seek(0)
        last_line = printed.read().decode(errors="replace").strip().rpartition("\n")[2] or "it printed nothing"
    return ScratchResult(warnings=[not_checked(f"the process for that ended early ({last_line})"), *remaining])


def _run_worker(
    databases: ScratchDatabases, printed: IO[bytes], on_progress: Callable[[int, int, str], object]
) -> ScratchResult | None:
    """Return the worker's result, if it gave one. In any case, the worker has ended afterwards."""
    reading, writing = os.pipe()
    with open(reading, "rb") as lines:
        try:
            worker = _start(ScratchJob(str(databases.directory), databases.token, writing), printed)
        finally:
            os.close(writing)
        try:
            for line in lines:
                message = msgspec.json.decode(line, type=ScratchProgress | ScratchResult)
                if isinstance(message, ScratchResult):
                    return message
                on_progress(message.done, message.total, message.step)
        except BaseException:
            worker.terminate()
            raise
        finally:
            worker.wait()
    return None


def _start(job: ScratchJob, printed: IO[bytes]) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        [*program.argv_for_subprocess(), "raft", "move", "--dry-run", OPTION, msgspec.json.encode(job).decode()],
        env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},  # for --pythonpath
        stdin=subprocess.DEVNULL,
        stdout=printed,
        stderr=printed,
        pass_fds=[job.pipe],
        start_new_session=True,  # so that Ctrl-C cannot interrupt the removal
    )
