"""A process that runs recorded commands with a different clock, random seed or host, to see if their results change.

checker.py starts it with a directory for task.json and answers.json. Each run gets a fresh copy of its case's database.

The commands run on the main thread of the process, which owns all state.
"""

from __future__ import annotations

import importlib
import inspect
import json
import os
import shutil
import sqlite3
import sys
import time
import traceback
from collections.abc import Callable, Mapping
from pathlib import Path
from types import FrameType
from typing import Any, Final

from raftlog.testing.determinism import sources

MAX_STATEMENTS: Final = 5_000
KEYS_AHEAD: Final = 1_000  # added to the auto-increment counters under the condition "keys"
_READS: Final = ("SELECT", "WITH")


def main(directory: Path) -> None:
    task = json.loads((directory / "task.json").read_text())
    sources.install()
    sys.path[:] = task["sys_path"]
    import django

    django.setup()
    # Django has set TZ to settings.TIME_ZONE. The condition "zone" is a host whose settings differ.
    os.environ["TZ"] = task["zone"]
    time.tzset()
    for case in task["cases"]:
        importlib.import_module(case["module"])
    answers = []
    for number, (case, conditions, site) in enumerate(task["runs"]):
        of_case, path = task["cases"][case], directory / f"{number}.sqlite3"
        if "memory" in conditions:
            run(task["alias"], of_case, path, [], "")
        answers.append(run(task["alias"], of_case, path, conditions, site))
    (directory / "answers.json").write_text(json.dumps(answers))


def run(alias: str, of_case: dict[str, Any], path: Path, conditions: list[str], site: str) -> dict[str, Any]:
    """Execute one run of one case, and return a checker.Answer as plain data."""
    from django.db import transaction

    from raftlog.state_machine.commands import call as calling
    from raftlog.state_machine.commands import codec
    from raftlog.state_machine.commands.context import CommandContext, applying
    from raftlog.state_machine.commands.registry import registry
    from raftlog.testing.cluster.databases import redirected
    from raftlog.testing.inline import check_whole

    body = codec.decode_command(bytes.fromhex(of_case["body"]))
    name, version = body.name, body.version
    command = registry.get(name, version)
    if command is None:
        raise LookupError(
            f"the command {name!r} version {version} is not in any of this project's `commands` modules; "
            "move it into commands.py of an installed app"
        )
    context = CommandContext(index=of_case["index"], term=of_case["term"], log_time=of_case["log_time"], command=name)
    statements: list[list[Any]] = []
    returned = Returned(command.function)
    shutil.copyfile(of_case["database"], path)
    with redirected(alias, path) as wrapper:
        wrapper.ensure_connection()
        if "keys" in conditions:
            set_keys_ahead(wrapper.connection)
        applying.command = context
        under = sources.Run(conditions, site)
        try:
            with transaction.atomic(using=alias), wrapper.execute_wrapper(traced(under, wrapper, statements)), under:
                install_functions(wrapper.connection, under)
                with returned:
                    result = calling.run(alias, command, context, body).result
                end = {"summary": f"returned {codec.decode(result)!r}", "ended": result.hex(), "line": returned.site}
                check_whole(alias)
                wrapper.run_on_commit = []  # only the database is compared, not external effects
        except Exception as error:  # noqa: BLE001  (the exception is part of what is compared)
            summary = f"raised {type(error).__name__}: {error}"
            end = {"summary": summary, "ended": summary, "line": raised_at(error)}
        finally:
            applying.command = None
    sites = {condition: sorted(filter(None, found)) for condition, found in under.sites.items()}
    return {**end, "sites": sites, "statements": statements, "database": str(path)}


class Returned:
    """Records the line at which the command's function returns."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._code = inspect.unwrap(function).__code__
        self.site = f"{self._code.co_filename}:{self._code.co_firstlineno}"  # until _see() notes a return

    def __enter__(self) -> None:
        sys.setprofile(self._see)

    def __exit__(self, *_: object) -> None:
        sys.setprofile(None)

    def _see(self, frame: FrameType, event: str, argument: object) -> None:
        if event == "return" and frame.f_code is self._code:
            self.site = f"{self._code.co_filename}:{frame.f_lineno}"


def raised_at(error: BaseException) -> str:
    """The innermost line of the project in the traceback."""
    frames = [frame for frame in traceback.extract_tb(error.__traceback__) if sources.is_project(frame.filename)]
    return f"{frames[-1].filename}:{frames[-1].lineno}" if frames else ""


def traced(under: sources.Run, wrapper: Any, statements: list[list[Any]]) -> Callable[..., Any]:
    """Record each statement with its line. Under the condition "rows", reverse results that have no ORDER BY."""

    def trace(execute: Callable[..., Any], sql: str, params: Any, many: bool, context: Mapping[str, Any]) -> Any:
        if len(statements) < MAX_STATEMENTS:
            statements.append([sql, repr(params), list(sources.sites_here())])
        if sql.lstrip().upper().startswith(_READS):
            wrapper.connection.execute(f"PRAGMA reverse_unordered_selects = {'ON' if under.holds('rows') else 'OFF'}")
        return execute(sql, params, many, context)

    return trace


def set_keys_ahead(connection: sqlite3.Connection) -> None:
    sql = "SELECT name FROM sqlite_master WHERE type = 'table' AND sql LIKE '%AUTOINCREMENT%'"
    known = dict(connection.execute("SELECT name, seq FROM sqlite_sequence").fetchall())
    for (name,) in connection.execute(sql).fetchall():
        connection.execute("DELETE FROM sqlite_sequence WHERE name = ?", (name,))
        connection.execute("INSERT INTO sqlite_sequence VALUES (?, ?)", (name, known.get(name, 0) + KEYS_AHEAD))
    connection.commit()


def install_functions(connection: sqlite3.Connection, under: sources.Run) -> None:
    """Make SQL's date and random functions use sources.py too."""
    plain = sqlite3.connect(":memory:")

    def moment() -> str:
        return time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(under.time()))

    def dated(function: str) -> Callable[..., Any]:
        def call(*arguments: Any) -> Any:
            is_now = [isinstance(value, str) and value.lower() == "now" for value in arguments]
            implied = not arguments if function != "strftime" else len(arguments) == 1
            given = [moment() if now else value for now, value in zip(is_now, arguments, strict=True)]
            given += [moment()] if implied else []
            placeholders = ", ".join("?" * len(given))
            return plain.execute(f"SELECT {function}({placeholders})", given).fetchone()[0]

        return call

    for function in ("strftime", "datetime", "date", "time", "julianday", "unixepoch"):
        connection.create_function(function, -1, dated(function))
    connection.create_function("random", 0, lambda: under.generator("random").getrandbits(62))
    connection.create_function("randomblob", 1, lambda size: under.generator("random").randbytes(size))
    connection.create_function("current_timestamp", 0, moment)
    connection.create_function("current_date", 0, lambda: moment()[:10])
    connection.create_function("current_time", 0, lambda: moment()[11:])


if __name__ == "__main__":
    main(Path(sys.argv[1]))
