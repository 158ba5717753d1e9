"""Gapless numbers beside a row that PostgreSQL locks (`UPDATE … RETURNING` in a transaction)."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator

from benchmarks.contrib.action import Figure, Other, rate
from raftlog.testing.processes import ProcessCluster

HERE = "benchmarks.contrib.sequences"
POSTGRESQL = os.environ.get("RAFTLOG_BENCH_POSTGRESQL", "host=127.0.0.1 dbname=test user=postgres")
TABLE = "raftlog_bench_sequence"
IN_COMMAND = "draw() in a command"


def measure(cluster: ProcessCluster, seconds: float) -> Iterator[Figure]:
    with _PostgreSQL() as postgresql:
        for threads in (1, 4):
            theirs = None if postgresql.problem else rate(cluster, f"{HERE}:locked_row", seconds, threads=threads)
            others = [Other("PostgreSQL, UPDATE … RETURNING", theirs, postgresql.problem)]
            for name, action in (("next_number() in a transaction", "in_transaction"), (IN_COMMAND, "in_command")):
                ours = rate(cluster, f"{HERE}:{action}", seconds, threads=threads)
                yield Figure(f"{name}, writers: {threads}", "numbers", ours, others)
        ours = rate(cluster, f"{HERE}:in_command", seconds, threads=4, hosts=3)
        yield Figure(f"{IN_COMMAND}, 4 writers on each of 3 hosts", "numbers", ours)


class _PostgreSQL:
    """Makes a table with one row for the block. `problem` is the reason if that fails, else ""."""

    problem = ""

    def __enter__(self) -> _PostgreSQL:
        try:
            import psycopg
        except ImportError:
            self.problem = "psycopg is not installed"
            return self
        try:
            with psycopg.connect(POSTGRESQL, connect_timeout=2) as connection:
                connection.execute(f"DROP TABLE IF EXISTS {TABLE}")
                connection.execute(f"CREATE TABLE {TABLE} (name text PRIMARY KEY, last bigint NOT NULL)")
                connection.execute(f"INSERT INTO {TABLE} VALUES ('invoice', 0)")
        except psycopg.Error as error:
            self.problem = str(error).strip()
        return self

    def __exit__(self, *_: object) -> None:
        if not self.problem:
            import psycopg

            with psycopg.connect(POSTGRESQL) as connection:
                connection.execute(f"DROP TABLE IF EXISTS {TABLE}")


# Actions of an application process


def in_transaction() -> Callable[[], int]:
    from django.db import transaction

    from raftlog import retry_on_conflict
    from raftlog.contrib import sequences

    def draw() -> int:
        with transaction.atomic():
            sequences.next_number("bench")
        return 1

    repeated: Callable[[], int] = retry_on_conflict(draw)
    return repeated


def in_command() -> Callable[[], int]:
    from benchmarks.contrib.commands import draw_number

    def draw() -> int:
        draw_number.propose(sequence="bench-command")
        return 1

    return draw


def locked_row() -> Callable[[], int]:
    import psycopg

    connection = psycopg.connect(POSTGRESQL)

    def draw() -> int:
        with connection.transaction():
            connection.execute(f"UPDATE {TABLE} SET last = last + 1 WHERE name = 'invoice' RETURNING last").fetchone()
        return 1

    return draw
