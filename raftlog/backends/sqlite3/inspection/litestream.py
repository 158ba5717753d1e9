"""Detects Litestream, which writes to the SQLite file that it backs up, and so makes a host diverge.

Litestream's tables show that Litestream has run on a database, even if it is in another container or starts again at
the next boot. On a host that has no database yet, only the Litestream process shows.
"""

import contextlib
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from django.db import connections

from raftlog.apply.administration import administration_of
from raftlog.conf.aliases import describe_databases, other_databases

PROCESSES: Final = Path("/proc")
DEFAULT_CONFIGURATION: Final = "/etc/litestream.yml"
# The value of a `path` or `dir` key in the configuration file, which is YAML.
_PATH_SETTING: Final = r"""(?m)^[\s-]*(?:path|dir):\s*["']?([^"'#\0\n]*[^"'#\0\s])"""
_TABLES: Final = "SELECT name FROM sqlite_master WHERE type = 'table' AND name GLOB '_litestream_*' ORDER BY name"


def litestream_problem(alias: str) -> str:
    """Return what shows that Litestream uses this database and what to do, or "". Raises DatabaseError."""
    if connections[alias].vendor != "sqlite":
        return ""
    database = Path(connections[alias].settings_dict["NAME"]).resolve()
    with administration_of(connections[alias]).querying() as query:
        tables = [name for (name,) in query(_TABLES)]
    signs = [f"process {pid}" for pid in _processes_that_replicate(database)] + [f"table {name}" for name in tables]
    if not signs:
        return ""
    if others := [other for other in other_databases(alias) if connections[other].vendor == "sqlite"]:
        advice = (
            f"Keep it for {describe_databases(others)}, which raftlog does not back up. Take only this file out of its "
            "configuration on every host, and restart it"
        )
    else:
        advice = "Stop and disable it on every host, for example with `systemctl disable --now litestream`"
    if tables:
        drops = " ".join(f"DROP TABLE {name};" for name in tables)
        advice += f', and then remove its tables: `sqlite3 {database} "{drops}"`'
    return (
        f"Litestream uses {database} ({', '.join(signs)}). It writes to the file, so this host would diverge. "
        f"{advice}. For continuous backups, set RAFTLOG['BACKUP_STORAGE'] instead."
    )


def _processes_that_replicate(database: Path) -> Iterator[str]:
    for process in sorted(PROCESSES.glob("[0-9]*")):
        with contextlib.suppress(OSError):  # the process has ended, or its files belong to another user
            program, *arguments = os.fsdecode((process / "cmdline").read_bytes()).split("\0")
            if Path(program).name == "litestream" and arguments[:1] == ["replicate"]:
                named = {(process / "cwd" / path).resolve() for path in _paths_in(process, arguments)}
                if named & {database, database.parent}:
                    yield process.name


def _paths_in(process: Path, arguments: list[str]) -> list[str]:
    """Return the arguments, and the databases and directories in the configuration file."""
    words = [part for argument in arguments for part in argument.split("=") if part]
    options = [position for position, word in enumerate(words[:-1]) if word in ("-config", "--config")]
    configuration = process / "cwd" / (words[options[0] + 1] if options else DEFAULT_CONFIGURATION)
    with contextlib.suppress(OSError):
        words += re.findall(_PATH_SETTING, configuration.read_text(errors="replace"))
    return words
