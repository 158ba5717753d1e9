"""Runs each case twice and, if the runs differ, finds out why.

In the second run, every condition is changed. A case that then behaves differently is rerun with one condition changed
at a time. Some conditions can be limited to a single line of the project, so further runs find the responsible line.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, NamedTuple

from django.conf import settings as django_settings
from django.db import IntegrityError, connections

from raftlog.client.propose import limits
from raftlog.exceptions import RaftlogError
from raftlog.testing.cluster.contents import Difference, differences, read_contents
from raftlog.testing.cluster.databases import temporary_directory
from raftlog.testing.determinism.cases import Case
from raftlog.testing.determinism.conditions import BASE_ENVIRONMENT, BY_NAME, NOISE, Condition

WORKERS: Final = 2
TIMEOUT: Final = 600.0  # seconds for one process
MAX_SITES: Final = 12  # maximum number of lines to try individually
Variables = tuple[tuple[str, str], ...]  # environment variables


class DeterminismError(RaftlogError):
    """The commands could not be checked. The message includes the output of the worker process."""


class Finding(NamedTuple):
    """One case that depends on one condition."""

    case: Case
    condition: Condition
    # file:line, most likely first.
    lines: list[str]
    rows: list[Difference]
    # How the command ended in the first run and under the condition. The two are equal if only rows differ.
    ended: tuple[str, str]


class Run(NamedTuple):
    """One run of the case with this number. If `site` (file:line) is set, the conditions apply only to that line."""

    case: int
    conditions: tuple[str, ...] = ()
    site: str = ""


class Answer(NamedTuple):
    """The result of one run, as worker.py writes it."""

    # "returned …" with the value, or "raised …" with the error.
    summary: str
    # The value by which runs are compared: the encoded result, or the error.
    ended: str
    # file:line at which the command returned or raised.
    line: str
    # Condition -> lines of the project that asked for it, such as lines that read the clock.
    sites: dict[str, list[str]]
    # SQL, its parameters, and the lines of the project that led to it, innermost first.
    statements: list[list[Any]]
    database: str


class Checked(NamedTuple):
    """The result of check(), in the order of the cases."""

    # Empty if every case behaves identically under all conditions.
    findings: list[Finding]
    # Cases whose first run raised an error that the command does not declare, with the error. They prove little.
    raised: list[tuple[Case, str]]


def check(cases: Sequence[Case], *, keys: bool | None = None) -> Checked:
    """Run all cases under all conditions.

    Args:
        cases: The calls to check.
        keys: Whether auto-increment primary keys may differ between nodes. By default they may on PostgreSQL, which
            skips numbers after a rollback, but not on SQLite, whose counters are deterministic.

    Raises:
        DeterminismError: A worker process could not run the cases.
    """
    if keys is None:
        keys = connections[limits().alias].vendor == "postgresql"
    with temporary_directory() as directory:
        checker = _Checker(cases, directory)
        return Checked(checker.findings([name for name in BY_NAME if keys or name != "keys"]), checker.raised())


@dataclass
class _Checker:
    """One call of check(). `findings()` comes first, because `raised()` reads the answers of the first run."""

    _cases: Sequence[Case]
    _directory: Path
    _answers: dict[Run, Answer] = field(default_factory=dict)  # written by _differing(), on the caller's thread

    def findings(self, conditions: list[str]) -> list[Finding]:
        """Three rounds: all conditions at once, one at a time, and one line at a time."""
        suspects = self._differing(Run(case, of) for case in range(len(self._cases)) for of in ((), tuple(conditions)))
        found = self._differing(Run(run.case, (name,)) for run in suspects for name in conditions)
        # Ignore a run that differs only in the same places as one in which nothing but the process was changed.
        for noise in (Run(run.case, (name,)) for run in suspects for name in NOISE):
            if noise in found:
                where = self._where(noise)
                found = [run for run in found if run == noise or run.case != noise.case or self._where(run) - where]
        guilty = self._differing(
            run._replace(site=site)
            for run in found
            for site in self._answers[run].sites.get(run.conditions[0], [])[:MAX_SITES]
        )
        return [self._finding(run, [one.site for one in guilty if one._replace(site="") == run]) for run in found]

    def raised(self) -> list[tuple[Case, str]]:
        undeclared = []
        for number, case in enumerate(self._cases):
            kind, summary = self._answers[Run(number)].summary.split(" ", 1)
            declared = {one.__name__ for one in (*case.command.raises, IntegrityError)}
            if kind == "raised" and summary.partition(":")[0] not in declared:
                undeclared.append((case, summary))
        return undeclared

    def _rows(self, run: Run) -> list[Difference]:
        first, answer = self._answers[Run(run.case)], self._answers[run]
        return differences(read_contents(first.database), read_contents(answer.database))

    def _where(self, run: Run) -> set[tuple[str, str]]:
        """Each table and column in which a run differs from the first one. ("", "") stands for the result."""
        result = {("", "")} if self._answers[Run(run.case)].ended != self._answers[run].ended else set()
        return result | {(row.table, row.column) for row in self._rows(run)}

    def _finding(self, run: Run, sites: list[str]) -> Finding:
        first, answer, rows = self._answers[Run(run.case)], self._answers[run], self._rows(run)
        lines = sites or _lines_of_writing(first, answer, rows)
        return Finding(self._cases[run.case], BY_NAME[run.conditions[0]], lines, rows, (first.summary, answer.summary))

    def _differing(self, runs: Iterable[Run]) -> list[Run]:
        """Execute the runs, one process per environment, and return those that differ from their case's first run."""
        runs = list(runs)
        groups: dict[Variables, list[Run]] = {}
        for run in runs:
            variables = tuple(pair for name in run.conditions for pair in BY_NAME[name].environment.items())
            groups.setdefault(variables, []).append(run)
        with ThreadPoolExecutor(WORKERS) as pool:
            for answers in pool.map(self._in_process, groups, groups.values()):
                self._answers |= answers
        return [run for run in runs if run.conditions and self._where(run)]

    def _in_process(self, variables: Variables, runs: list[Run]) -> dict[Run, Answer]:
        """Execute the runs in a worker process. Called on a pool thread. Raises DeterminismError."""
        surroundings, directory = BASE_ENVIRONMENT | dict(variables), Path(tempfile.mkdtemp(dir=self._directory))
        sys_path = [entry or os.getcwd() for entry in sys.path]
        task = {
            "alias": limits().alias,
            "sys_path": sys_path,
            "zone": surroundings["TZ"],
            "cases": [{"database": str(case.database), **case.as_data()} for case in self._cases],
            "runs": runs,
        }
        (directory / "task.json").write_text(json.dumps(task))
        module = os.environ.get("DJANGO_SETTINGS_MODULE") or getattr(django_settings, "SETTINGS_MODULE", "")
        if not module:
            raise DeterminismError("set DJANGO_SETTINGS_MODULE: commands are run in separate processes")
        arguments = [sys.executable, "-m", "raftlog.testing.determinism.worker", str(directory)]
        env = os.environ | surroundings | {"DJANGO_SETTINGS_MODULE": module, "PYTHONPATH": os.pathsep.join(sys_path)}
        try:
            ran = subprocess.run(arguments, env=env, capture_output=True, text=True, timeout=TIMEOUT, check=False)
        except subprocess.TimeoutExpired as error:
            raise DeterminismError(f"{len(runs)} runs did not end within {TIMEOUT:g} s: name fewer commands") from error
        if ran.returncode:
            raise DeterminismError(f"the process that runs the commands failed. Fix this:\n{ran.stderr.strip()}")
        answers = json.loads((directory / "answers.json").read_text())
        return {run: Answer(**answer) for run, answer in zip(runs, answers, strict=True)}


def _lines_of_writing(first: Answer, answer: Answer, rows: list[Difference]) -> list[str]:
    """The lines behind the first SQL statement that differs, or behind the writes to the tables that differ."""
    for one, other in zip(first.statements, answer.statements, strict=False):
        if one != other:
            return _known([*one[2], *other[2]])
    more = first.statements[len(answer.statements) :] or answer.statements[len(first.statements) :]
    if more:
        return _known(more[0][2])
    if not rows:
        return _known([first.line, answer.line])
    tables = {row.table for row in rows}
    names = [f'"{table}"' for table in tables] + [f" {table} " for table in tables]
    writes = [one for one in answer.statements if not one[0].lstrip().upper().startswith("SELECT")]
    written = [lines for sql, _, lines in writes if any(name in f"{sql} " for name in names)]
    return _known(line for lines in written for line in lines)


def _known(lines: Iterable[str]) -> list[str]:
    return list(dict.fromkeys(filter(None, lines)))
