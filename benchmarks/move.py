"""Time `raft move` in each direction, beside bulk_create() of the same rows in its target, on three hosts.

    python -m benchmarks.move --rows 1000000 --old postgresql --new sqlite3
    python -m benchmarks.move --rows 5000 --row-bytes 200000
    python -m benchmarks.move --rows 10 --tables 10

It also times the dry run and `migrate` before each move. The CPU time is that of the command and its subprocesses.
PostgreSQL must run on this machine, where PGHOST and PGUSER say (by default 127.0.0.1 and postgres).
"""

import argparse
import json
import os
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

from benchmarks.adopted import SERVER, TIMEOUT
from raftlog.testing.processes import ProcessCluster

SETTINGS: Final = """
import json, os
SECRET_KEY = "protects nothing: the keys of the nodes come in RAFTLOG_OPTIONS"
INSTALLED_APPS = ["raftlog", "allocator"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = json.loads(os.environ["RAFTLOG_BENCH_DATABASES"])
DATABASE_ROUTERS = ["raftlog.routers.ReplicatedRouter"]
RAFTLOG = json.loads(os.environ["RAFTLOG_OPTIONS"]) | {"DATABASE": "replicated"}
"""
MODELS: Final = """
import itertools, os
from django.db import models, transaction
from raftlog.models import ReplicatedModel

class Row(models.Model):
    name = models.CharField(max_length=40, db_index=True)
    size = models.IntegerField()
    changed = models.DateTimeField(auto_now=True)
    text = models.TextField()

    class Meta:
        abstract = True

class Created(Row, ReplicatedModel):
    pass

class Local(Row):
    pass

class Moved(Row):
    pass

def fill(model, alias, count, row_bytes):
    with transaction.atomic(using=alias):
        for numbers in itertools.batched(range(count), max(1, min(5000, 4_000_000 // (row_bytes + 1)))):
            model.objects.bulk_create(
                model(name=f"host-{n}.example.org", size=n, text=os.urandom(row_bytes // 2).hex()) for n in numbers
            )
"""
FURTHER_MODEL: Final = """
class Further{number}({bases}):
    pass
"""
MEASURE: Final = """
import json, os, resource, time
from django.core.management import call_command
from allocator.models import *
began, cpu_before = time.monotonic(), sum(os.times()[:4])
{work}
memory = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
print(json.dumps([time.monotonic() - began, memory, sum(os.times()[:4]) - cpu_before]))
"""


@contextmanager
def database(package: str, engine: str, directory: Path, name: str) -> Iterator[dict[str, Any]]:
    if engine == "sqlite3":
        yield {"ENGINE": f"{package}.backends.sqlite3", "NAME": str(directory / f"{name}.sqlite3")}
        return
    import psycopg

    name = f"raftlog_bench_{os.getpid()}_{name}"
    with psycopg.connect(host=SERVER["HOST"], user=SERVER["USER"], dbname="postgres", autocommit=True) as server:
        server.execute(f"CREATE DATABASE {name}")
        try:
            yield {"ENGINE": f"{package}.backends.postgresql", "NAME": name, **SERVER}
        finally:
            server.execute(f"DROP DATABASE {name} WITH (FORCE)")


def models_source(bases: str, tables: int) -> str:
    """Return the code of the app's models. Those that move have these base classes."""
    further = (FURTHER_MODEL.format(number=number, bases=bases) for number in range(1, tables))
    return "".join([MODELS.replace("Moved(Row)", f"Moved({bases})"), *further])


def compare(
    directory: Path, rows: int, row_bytes: int, old: str, new: str, tables: int = 1
) -> dict[str, dict[str, list[float]]]:
    """Return the seconds, the peak memory in MiB and the CPU seconds of each step, by the database that is filled."""
    (directory / "allocator/migrations").mkdir(parents=True)
    (directory / "allocator/migrations/__init__.py").touch()
    (directory / "allocator/models.py").write_text(models_source("Row", tables))
    (directory / "move_settings.py").write_text(SETTINGS)
    with ExitStack() as stack:
        cluster = ProcessCluster(3, directory, settings_module="move_settings")
        default = stack.enter_context(database("django.db", old, directory, "default"))
        for node in cluster:
            replicated = stack.enter_context(database("raftlog", new, directory, node.node_id))
            node.environment["RAFTLOG_BENCH_DATABASES"] = json.dumps({"default": default, "replicated": replicated})
            node.environment["PYTHONPATH"] = os.pathsep.join([str(directory), node.environment.get("PYTHONPATH", "")])
        stack.enter_context(cluster)
        cluster["a"].manage("makemigrations", "allocator")
        cluster.start()
        host = cluster[cluster.wait_for_leader(TIMEOUT)]

        def measure(work: str) -> Any:
            cluster.wait_all_applied(TIMEOUT)
            printed = host.manage("shell", "-c", MEASURE.format(work=work), timeout=TIMEOUT)
            return json.loads(printed.splitlines()[-1])

        host.manage("migrate")
        measure(f"fill(Moved, 'default', {rows}, {row_bytes})")
        results = {}
        for alias, created, bases in ("replicated", "Created", "Row, ReplicatedModel"), ("default", "Local", "Row"):
            (directory / "allocator/models.py").write_text(models_source(bases, tables))
            results[alias] = {
                "bulk_create()": measure(f"fill({created}, {alias!r}, {rows}, {row_bytes})"),
                "dry run": measure("call_command('raft', 'move', '--dry-run')"),
                "migrate": measure("call_command('migrate')"),
                "raft move": measure("call_command('raft', 'move', '--noinput')"),
            }
        return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--row-bytes", type=int, default=0, help="of an additional text in each row")
    parser.add_argument("--tables", type=int, default=1, help="that move, of which only the first has rows")
    for name, subject in ("old", "`default`"), ("new", "the replicated database"):
        parser.add_argument(f"--{name}", choices=["sqlite3", "postgresql"], default="sqlite3", help=f"of {subject}")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        results = compare(Path(directory), options.rows, options.row_bytes, options.old, options.new, options.tables)
    for alias, ways in results.items():
        for name, (seconds, memory, cpu_seconds) in ways.items():
            ratio = seconds / ways["bulk_create()"][0]
            print(
                f"to {alias:11} {name:14} {seconds:7.1f} s {ratio:5.2f} x {memory:6.0f} MiB {cpu_seconds:7.2f} s of CPU"
            )


if __name__ == "__main__":
    main()
