"""Time `raft move` beside bulk_create() of the same rows on the replicated alias, on three hosts.

    python -m benchmarks.move --rows 1000000 --old postgresql --new sqlite3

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
from django.db import models, transaction
from raftlog.models import ReplicatedModel

class Row(models.Model):
    name = models.CharField(max_length=40, db_index=True)
    size = models.IntegerField()
    changed = models.DateTimeField(auto_now=True)

    class Meta:
        abstract = True

class Created(Row, ReplicatedModel):
    pass

class Moved(Row):
    pass

def fill(model, alias, count):
    with transaction.atomic(using=alias):
        for start in range(0, count, 5000):
            numbers = range(start, min(count, start + 5000))
            model.objects.bulk_create(model(name=f"host-{n}.example.org", size=n) for n in numbers)
"""
MEASURE: Final = """
import json, resource, time
from django.core.management import call_command
from allocator.models import *
began = time.monotonic()
{work}
print(json.dumps([time.monotonic() - began, resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024]))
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


def compare(directory: Path, rows: int, old: str, new: str) -> dict[str, list[float]]:
    """Return the seconds and the peak memory in MiB of each way to fill a table."""
    (directory / "allocator/migrations").mkdir(parents=True)
    (directory / "allocator/migrations/__init__.py").touch()
    (directory / "allocator/models.py").write_text(MODELS)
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
        measure(f"fill(Moved, 'default', {rows})")
        (directory / "allocator/models.py").write_text(MODELS.replace("Moved(Row)", "Moved(Row, ReplicatedModel)"))
        return {
            "bulk_create()": measure(f"fill(Created, 'replicated', {rows})"),
            "raft move": measure("call_command('raft', 'move', '--noinput')"),
        }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=1_000_000)
    for name, subject in ("old", "`default`"), ("new", "the replicated database"):
        parser.add_argument(f"--{name}", choices=["sqlite3", "postgresql"], default="sqlite3", help=f"of {subject}")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        results = compare(Path(directory), options.rows, options.old, options.new)
    for name, (seconds, memory) in results.items():
        print(f"{name:14} {seconds:7.1f} s {seconds / results['bulk_create()'][0]:5.2f} x {memory:6.0f} MiB")


if __name__ == "__main__":
    main()
