"""Runs PostgreSQL's own regression tests through Django's cursor: on a follower of three hosts, and on stock Django.

Compared for each statement: its rows in any order (except those of EXPLAIN), its row count, its SQLSTATE, and the
transaction's status afterwards. A refused statement does not agree. A value that differs between two stock databases
is ignored. The tables of all hosts are compared before any is dropped or truncated, and their definitions after each
file.

Statements about roles go straight to each server, and are not counted. Nor are those that need psql's variables, C
functions or files, which are left out. The owner is a member of the roles that a file creates, and uses SET ROLE in
place of SET SESSION AUTHORIZATION. For the files that need it, its node has a role of its own.

The run fails if hosts differ or a node stops or needs a snapshot (a "break"), if a difference is not of a kind that
expected.py lists, or if less than 99 % of all files' statements agree. The last two apply only to the default files,
because many others compare plans, statistics or the catalogs.

For another release of PostgreSQL, set PGBIN to the directory of its programs.
"""

import argparse
import json
import multiprocessing
import random
import signal
import sys
import tempfile
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path

from tests.debian_source import POSTGRESQL, fetch
from tests.postgresql_server import PostgresqlServer
from tests.regression.expected import is_expected
from tests.regression.play import run_file
from tests.regression.scripts import SETUP, load
from tests.regression.sides import HOSTS, STOCK

FILES = (
    *("triggers", "rules", "create_view", "updatable_views", "matview", "constraints", "foreign_key", "inherit"),
    *("create_table", "partition_info", "insert", "update", "delete", "identity", "generated", "insert_conflict"),
    *("merge", "with", "select_into", "copy", "copy2", "copydml", "copyselect", "truncate", "sequence"),
    *("transactions", "privileges", "rowsecurity", "plpgsql", "alter_table"),
)
ROLES = ("superuser", "owner")
REQUIRED_SHARE = 0.99


def is_undocumented(result, finding):
    return result.name in FILES and finding.kind != "break" and not is_expected(finding)


def show(result):
    lines = [
        f"{result.role} {result.name}: {result.compared} statements, {result.count('refused')} refused, "
        f"{result.count('differs')} differ, {result.seconds:.0f} s"
    ]
    for finding in result.findings:
        if finding.kind == "break" or is_undocumented(result, finding):
            lines.append(f"  {result.name}:{finding.line} {finding.kind}: {' '.join(finding.sql.split())[:200]}")
            lines.append(f"      {finding.detail[:600]}")
    print("\n".join(lines), flush=True)


def run_role(role, scripts, options):
    results = []
    with ExitStack() as stack:
        servers = {name: stack.enter_context(PostgresqlServer(autovacuum="off", jit="off")) for name in HOSTS + STOCK}
        ports = {name: server.port for name, server in servers.items()}
        for name, statements in scripts.items():
            with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
                results.append(process.submit(run_file, name, statements, role, ports).result())
            show(results[-1])
            if options.report:
                options.report.mkdir(parents=True, exist_ok=True)
                (options.report / f"{role}-{name}.json").write_text(json.dumps(asdict(results[-1]), indent=1))
    return results


def summarize(results, required_share):
    """Print one role's totals, and return whether it has passed."""
    compared = sum(result.compared for result in results)
    refused, differ, breaks = (sum(each.count(kind) for each in results) for kind in ("refused", "differs", "break"))
    unexpected = sum(is_undocumented(result, finding) for result in results for finding in result.findings)
    agreeing = compared - refused - differ
    share = agreeing / max(compared, 1)
    print(
        f"{results[0].role}: {agreeing} of {compared} statements agree ({share:.2%}), "
        f"{sum(result.errors for result in results)} of them in an error. {refused} are refused, and {differ} differ. "
        f"Undocumented differences: {unexpected}. Breaks: {breaks}."
    )
    return not breaks and not unexpected and share >= required_share


def main():
    parser = argparse.ArgumentParser(
        "python -m tests.regression", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("names", nargs="*", help="only these files, without .sql; their share may be any")
    parser.add_argument("--sample", type=int, default=0, metavar="N", help="draw N more files from all of them")
    parser.add_argument("--seed", type=int, default=0, help="of that sample")
    parser.add_argument("--role", choices=ROLES, help="only this role (default: both, side by side)")
    parser.add_argument("--sql", type=Path, help="a copy of src/test/regress/sql (default: from apt-get source)")
    parser.add_argument("--report", type=Path, help="a directory for all findings, as JSON (they quote the SQL)")
    options = parser.parse_intermixed_args()
    with tempfile.TemporaryDirectory() as directory:
        source = options.sql or fetch(Path(directory), POSTGRESQL, "src/test/regress/sql")
        others = sorted({path.stem for path in source.glob("*.sql")} - {SETUP, *options.names})
        chosen = [*options.names, *random.Random(options.seed).sample(others, options.sample)]
        scripts = {name: load(source, name) for name in chosen or FILES}
    with ThreadPoolExecutor() as pool:
        runs = list(pool.map(lambda role: run_role(role, scripts, options), [options.role] if options.role else ROLES))
    passed = [summarize(results, 0 if chosen else REQUIRED_SHARE) for results in runs]
    return int(not all(passed))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that the servers end
    sys.exit(main())
