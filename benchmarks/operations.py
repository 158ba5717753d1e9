"""The operations that read or copy a whole database: adopt it, add two hosts, back it up, and restore it.

An application on host a writes twice a second while hosts are added and during the backup. Adopting and restoring
require a stopped site. A million rows take about 200 MB, and the run needs six times the database's size on disk.
PostgreSQL must run on this machine, where PGHOST and PGUSER say (by default 127.0.0.1 and postgres).
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from benchmarks.adopted import TIMEOUT, Site
from benchmarks.large.remote import Client
from benchmarks.output import comma_separated, describe_machine, parser_for, print_table, tell


@contextmanager
def timed(lines: list[list[str]], step: str, writer: Client | None = None) -> Iterator[None]:
    """Add a line to the table for the block, during which `writer` writes."""
    tell(step)
    if writer:
        writer.call("begin_writing")
    began = time.monotonic()
    yield
    lines.append([step, f"{time.monotonic() - began:.0f}", "", ""])
    if writer:
        writes = writer.call("end_writing")
        longest, failed = max((took for took, _ in writes), default=0.0), sum(bool(error) for _, error in writes)
        lines[-1][2:] = f"{longest:.1f}", f"{failed} of {len(writes)}"


def run(engine: str, rows: int) -> None:
    lines: list[list[str]] = []
    with ExitStack() as stack:
        tell(f"{engine}: creating the database")
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftlog-operations-")))
        site, backup = Site(stack, directory, engine, rows), str(directory / "backup.snapshot")
        cluster, first, size = site.cluster, site.cluster["a"], site.size()
        with timed(lines, "Adopt, and start the nodes"):
            site.adopt()
        with site.client("a") as writer:
            with timed(lines, "Add two hosts", writer):
                site.add_hosts()
            with timed(lines, "Back up", writer):
                first.manage("raft", "backup", backup, timeout=TIMEOUT)
        for node in cluster:
            node.stop()
        with timed(lines, "Restore one host, and start its node"):
            first.manage("raft", "restore", backup, "--replace", "--noinput", timeout=TIMEOUT)
            first.start()
            cluster.wait_for_leader(TIMEOUT)
        with site.client("a") as reader:
            if (restored := reader.call("count")) != rows:
                raise SystemExit(f"the restored database has {restored:,} of {rows:,} rows")
    print_table([f"{engine}, {size / 1e9:.1f} GB", "Seconds", "Longest write, s", "Failed writes"], lines)


def main() -> None:
    parser = parser_for(__doc__)
    parser.add_argument("--rows", type=int, default=25_000_000, help="default: %(default)s")
    parser.add_argument("--engines", type=comma_separated(str), default="sqlite3,postgresql", help="default: both")
    options = parser.parse_args()
    print(describe_machine())
    for engine in options.engines:
        run(engine, options.rows)


if __name__ == "__main__":
    main()
