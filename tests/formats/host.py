"""A one-node cluster whose files are kept as VENDOR.zip: its data directory, backups, and SQLite database."""

import contextlib
import json
import sqlite3
import sys
import tempfile
import time
import uuid
import zipfile
from pathlib import Path

from raftlog.operations.divergence.requests import GetRunningHashes
from raftlog.raft.log.data_directory import DATABASE
from tests import services
from tests.formats import ROOT, WRITTEN_AT
from tests.hosts import HostCluster

VENDORS = ("sqlite", "postgresql")
BOUND = 120.0  # seconds for anything
OPTIONS = {
    "CLUSTER": "formats",
    "SECRET_KEYS": ["protects nothing: it signs the stored backups"],
    "SEGMENT_BYTES": 64 << 10,  # so that some segments are sealed
    "BACKUP_STORAGE": "backups",
    "ARCHIVE_INTERVAL": 0.1,
    "COMMAND_MIDDLEWARE": ["tests.formats.commands.Tenants"],
}
# Without the rows of commands.py, because scheduled calls add theirs as soon as the node starts.
ROWS = "SELECT session_key, length(session_data) FROM django_session WHERE session_key NOT LIKE 'call %'"
WRITE = """
from django.contrib.sessions.models import Session
for key in {keys!r}:
    Session.objects.create(pk=key, session_data=key * 30_000, expire_date="2030-01-01 00:00Z")
Session.objects.filter(pk={keys!r}[0]).update(session_data="é")
Session.objects.filter(pk={keys!r}[1]).delete()
"""


class Host:
    def __init__(self, cluster, connect):
        self.cluster, self.node, self.connect = cluster, cluster["a"], connect

    def start(self):
        self.node.start()
        self.cluster.wait_for_leader(BOUND)
        self.cluster.wait_for(
            lambda found: found["a"] and found["a"]["last_applied"] == found["a"]["last_index"], BOUND, "all is applied"
        )

    def write(self, keys):
        self.node.shell(WRITE.format(keys=keys))

    def leave_pending_work(self, part):
        self.node.shell(f"from tests.formats import pending_work; pending_work.leave({part!r})")

    def finish_pending_work(self):
        self.node.shell("from tests.formats import pending_work; pending_work.finish()")

    def wait_until_archived(self):
        """Return the index of the last entry."""
        last = self.cluster.wait_all_applied(BOUND)
        self.cluster.wait_for(
            lambda found: found["a"]["parts"]["backups"]["schedule"]["archived_index"] >= last, BOUND, "all is archived"
        )
        return last

    def contents(self, index):
        """The rows and the running hash, which covers the result and the changed rows of every entry.

        The hash is that after entry `index`, because a node that starts may add entries, such as a new primary's.
        """
        with contextlib.closing(self.connect()) as raw:
            rows = raw.execute(ROWS).fetchall()
        running_hash = self.node.client().send(GetRunningHashes(index), BOUND).at
        return {"rows": dict(rows), "index": index, "running hash": running_hash.hex()}


@contextlib.contextmanager
def host(vendor, directory, now, settings_module="tests.formats.settings"):
    """Yield a Host that is not running, and has no files and an empty database. Its clock starts at `now`."""
    with contextlib.ExitStack() as stack:
        database, connect = "", lambda: sqlite3.connect(f"file:{directory}/a/db.sqlite3?mode=ro", uri=True)
        if vendor == "postgresql":
            server, name = services.postgresql("public"), f"raftlog_formats_{uuid.uuid4().hex}"
            import psycopg

            def connect(dbname=name):
                where = {key.lower(): server[key] for key in ("HOST", "PORT", "USER")}
                return psycopg.connect(dbname=dbname, autocommit=True, **where)

            admin = stack.enter_context(connect(server["NAME"]))
            admin.execute(f"CREATE DATABASE {name} TEMPLATE template0 ENCODING 'UTF8'")
            stack.callback(admin.execute, f"DROP DATABASE {name} WITH (FORCE)")
            database = json.dumps(server | {"ENGINE": "raftlog.backends.postgresql", "NAME": name, "OPTIONS": {}})
        environment = {
            "TEST_POSTGRESQL": database,
            "TEST_BACKUPS": str(directory / "backups"),
            "TEST_CLOCK_SHIFT": str(round(now.timestamp() - time.time())),
        }
        cluster = HostCluster(1, directory, settings_module=settings_module, options=OPTIONS, environment=environment)
        yield Host(stack.enter_context(cluster), connect)


def store(vendor, target):
    """Run a new cluster, and write its files and what its database contained to the archive `target`."""
    with tempfile.TemporaryDirectory() as name, host(vendor, directory := Path(name), WRITTEN_AT) as made:
        made.start()
        made.cluster.migrate()
        made.write("abc")
        made.leave_pending_work("backup")
        made.node.manage("raft", "backup", "--storage", "backups")
        made.write("def")
        made.leave_pending_work("archive")
        contents = made.contents(made.wait_until_archived())
        made.node.stop(BOUND)
        made.node.log_file.unlink()
        forget_location(directory / "a" / "raft" / DATABASE, vendor)
        files = sorted(filter(Path.is_file, directory.rglob("*")))
        for path in files:
            for local in (ROOT, directory, sys.prefix):
                assert f"{local}/".encode() not in path.read_bytes(), f"{path.name} names {local}: see machine.py"
        with zipfile.ZipFile(target, "w", zipfile.ZIP_DEFLATED) as archive:
            archive.writestr("contents.json", json.dumps(contents))
            for path in files:
                archive.write(path, path.relative_to(directory))


def forget_location(path, vendor):
    """Keep only the location of the database that holds on every machine: SQLite's relative path."""
    if vendor == "sqlite":
        path.write_text(json.dumps(json.loads(path.read_text())[-1:]) + "\n")
    else:
        path.unlink()


def unpack(source, directory, prefix):
    """Extract the files whose names start with `prefix`, and return what the database contained."""
    with zipfile.ZipFile(source) as archive:
        archive.extractall(directory, [name for name in archive.namelist() if name.startswith(prefix)])
        return json.loads(archive.read("contents.json"))
