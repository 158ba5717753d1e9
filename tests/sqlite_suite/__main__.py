"""Runs the SQL of SQLite's own tests through Django's cursor: on a follower of three hosts, and on stock Django.

Compared for each statement: its rows in any order, its row count, its error, whether a transaction is open afterwards,
and then the schema and all rows. The hosts are compared before a table is dropped, and at the end of each part of a
file. The stock backend skips a statement that raftlog refuses, and continues from raftlog's rows after a difference.

Each file runs in these modes:

  deferred    as it is written
  immediate   consecutive writes share a transaction, and each transaction begins with BEGIN IMMEDIATE
  optimistic  consecutive writes share a transaction, which runs as under RetryConflictsMiddleware and is paused and
              redone after each statement

The run fails if hosts differ or a node stops (a "break"), if a refusal or difference is not of a kind that expected.py
lists, or if fewer than 3,000 statements of all files agree in a mode.
"""

import argparse
import json
import multiprocessing
import sys
import tempfile
from concurrent.futures import ProcessPoolExecutor
from dataclasses import asdict
from functools import partial
from pathlib import Path

from tests.debian_source import SQLITE, fetch
from tests.sqlite_suite.expected import is_expected
from tests.sqlite_suite.play import MODES, run_mode
from tests.sqlite_suite.scripts import split

FILES = (
    *("trigger[1-9A-G]", "triggerupfrom", "fkey[1-8]", "e_fkey", "upsert[1-5]", "returning1"),
    *("conflict", "conflict[23]", "savepoint", "savepoint[257]", "autoinc", "without_rowid[1-7]", "gencol1"),
    *("alter", "alter[34]", "altercol", "altertab", "altertab[23]", "alterdropcol", "alterlegacy"),
    *("fts5a[acd]", "fts5conflict", "fts5content", "fts5delete", "fts5lastrowid", "fts5onepass", "fts5rebuild"),
    *("fts5rowid", "fts5savepoint", "fts5simple", "fts5update"),
)
REQUIRED_STATEMENTS = 3000


def summarize(results, required_statements):
    """Print one mode's totals, and return whether it has passed."""
    compared = sum(result.compared for result in results)
    refused, differ, breaks = (sum(each.count(kind) for each in results) for kind in ("refused", "differs", "break"))
    unexpected = sum(not is_expected(finding) for result in results for finding in result.findings) - breaks
    agreeing = compared - refused - differ
    print(
        f"{results[0].role}: {agreeing} of {compared} statements agree, "
        f"{sum(result.errors for result in results)} of them in an error. {refused} are refused, and {differ} differ. "
        f"Undocumented: {unexpected}. Breaks: {breaks}."
    )
    return not breaks and not unexpected and agreeing >= required_statements


def main():
    parser = argparse.ArgumentParser(
        "python -m tests.sqlite_suite", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("names", nargs="*", help="only these files, as patterns without .test; they may be short")
    parser.add_argument("--mode", choices=MODES, action="append", help="only this mode; may be repeated")
    parser.add_argument("--tests", type=Path, help="a directory with the .test files (default: from apt-get source)")
    parser.add_argument("--report", type=Path, help="a file for all findings, as JSON (they quote the SQL)")
    options = parser.parse_intermixed_args()
    with tempfile.TemporaryDirectory() as directory:
        source = options.tests or fetch(Path(directory), SQLITE, "test")
        paths = [path for name in options.names or FILES for path in sorted(source.glob(f"{name}.test"))]
        scripts = {path.stem: split(path.read_text(errors="replace")) for path in paths}
    modes = options.mode or MODES
    with ProcessPoolExecutor(len(modes), multiprocessing.get_context("spawn"), max_tasks_per_child=1) as pool:
        runs = list(pool.map(partial(run_mode, scripts), modes))
    if options.report:
        options.report.write_text(json.dumps([asdict(result) for results in runs for result in results], indent=1))
    required = 0 if options.names else REQUIRED_STATEMENTS
    passed = [summarize(results, required) for results in runs]
    return int(not all(passed))


if __name__ == "__main__":
    sys.exit(main())
