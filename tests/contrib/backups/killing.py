"""Kills subcommands at each of their steps, runs them again, and checks the host. See test_killed.py.

    python -m tests.contrib.backups.killing DIRECTORY DATABASE_SETTINGS_AS_JSON SCENARIO…

Django is loaded once, and each run is a fork. A step is a change that outlives the process: a write to a file of the
log, a new or removed name in a directory, or the end of a database transaction.
"""

import contextlib
import functools
import gc
import importlib
import io
import itertools
import json
import os
import pkgutil
import re
import shutil
import signal
import sqlite3
import ssl
import subprocess
import sys
import traceback
from collections.abc import Callable
from datetime import UTC, datetime
from importlib import import_module
from pathlib import Path
from typing import NamedTuple

import django
import psycopg
from django.conf import settings as django_settings
from django.core.management import call_command, load_command_class
from django.db import connections
from django.db.utils import load_backend

from tests.waiting import wait_until

HOST, DATABASE = Path(sys.argv[1]) / "host", json.loads(sys.argv[2])
IS_SQLITE = "sqlite" in DATABASE["ENGINE"]
BACKUP = str(HOST.with_name("backup"))
ROWS = ["adopted", "backed up", "latest"]

os.fsync = os.fdatasync = lambda descriptor: None  # what a killed process has written survives without them
django_settings.configure(
    SECRET_KEY="a key for tests only",
    INSTALLED_APPS=["django.contrib.sessions", "raftlog"],
    DATABASES={"default": DATABASE | ({"NAME": str(HOST / "db")} if IS_SQLITE else {})},
    STORAGES={
        "backups": {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": HOST / "backups"}}
    },
    RAFTLOG={"NODE_ID": "a", "DATA_DIR": HOST / "raft", "SEGMENT_BYTES": 1 << 16},
)
django.setup()

from django.contrib.sessions.models import Session  # noqa: E402

import raftlog.backends  # noqa: E402
from raftlog.apply.administration import administration_of  # noqa: E402
from raftlog.apply.metadata.tables import IdempotencyKey  # noqa: E402
from raftlog.client.this_process import current_node, set_current_node  # noqa: E402
from raftlog.conf import load_settings  # noqa: E402
from raftlog.management.commands.raft import find_subcommands  # noqa: E402
from raftlog.management.raft import repair  # noqa: E402
from raftlog.node.node import Node  # noqa: E402
from raftlog.operations.recovery.cluster_ids import find_metadata  # noqa: E402
from raftlog.operations.recovery.survivors import read_directory  # noqa: E402
from raftlog.raft.consensus.configuration import Server, encode_configuration  # noqa: E402
from raftlog.raft.consensus.entries import EntryBatch, Run  # noqa: E402
from raftlog.raft.log.storage import open_storage  # noqa: E402
from raftlog.snapshots.unreplicated import inspect_database  # noqa: E402
from tests.backends.postgresql import connect  # noqa: E402

# Killing


def forked(*functions):
    """Call the functions in a child, which closes nothing at its end. Returns whether it was killed."""
    if pid := os.fork():
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        assert code in (0, -signal.SIGKILL), "the child failed: see its traceback above"
        return bool(code)
    try:
        for function in functions:
            function()
    except BaseException:  # noqa: BLE001
        traceback.print_exc()
        os._exit(1)
    os._exit(0)


def is_step(call, target):
    if not IS_SQLITE:  # the files of the log are the same on both engines, so their steps are tried on the faster one
        return call == "rename" and not str(target).endswith((".segment.new", "base.new", "hard_state.new"))
    if call != "pwrite":
        return True
    # Nothing relies on the content of a lock, or of a file that is yet to be renamed.
    paths = [path for path in HOST.glob("raft/*") if path.suffix != ".new" and path.name != "lock"]
    return os.fstat(target).st_ino in {path.stat().st_ino for path in paths}


def kill_at(number):
    """Make this process kill itself at its step `number`."""
    steps = itertools.count(1)

    def step():
        if next(steps) == number:
            os.kill(os.getpid(), signal.SIGKILL)

    def stepping(function, target, *arguments, **options):
        result = function(target, *arguments, **options)
        if is_step(function.__name__, target):
            step()
        return result

    for name in ("rename", "replace", "link", "mkdir", "unlink", "pwrite"):
        setattr(os, name, functools.partial(stepping, getattr(os, name)))

    def traced(*arguments, connect=sqlite3.connect, **options):
        connection = connect(*arguments, **options)
        ends = re.compile(r"\s*(COMMIT|PRAGMA journal_mode ?=)")
        sqlite3.Connection.set_trace_callback(connection, lambda sql: ends.match(sql) and step())
        return connection

    def waiting(connection, *arguments, wait=psycopg.Connection.wait, **options):
        before = connection.pgconn.transaction_status
        result = wait(connection, *arguments, **options)
        if before != connection.pgconn.transaction_status == psycopg.pq.TransactionStatus.IDLE:
            step()
        return result

    sqlite3.connect = sqlite3.dbapi2.connect = traced
    psycopg.Connection.wait = waiting


# The host


def raft(command):
    call_command("raft", *command.split(), stdout=io.StringIO())


def use_stock_backend():
    ours = connections["default"]
    ours.close()
    engine = DATABASE["ENGINE"].replace("raftlog.", "django.db.")
    connections["default"] = load_backend(engine).DatabaseWrapper(ours.settings_dict)


def write(key):
    Session.objects.create(session_key=key, expire_date=datetime.now(UTC))


def record_applied_index():
    """PostgreSQL's primary records it some time after a commit. Before that, the write counts as not applied."""
    if not IS_SQLITE:
        last_index = current_node().status().last_index
        wait_until(lambda: inspect_database("default").applied_index >= last_index, "it recorded the index")


def start_node():
    node = Node(load_settings())
    node.start()
    set_current_node(node)
    wait_until(lambda: node.is_leader() and (now := node.status()).last_applied == now.last_index, "it applied")


def empty_host():
    shutil.rmtree(HOST, ignore_errors=True)
    HOST.mkdir()
    if not IS_SQLITE:
        with connect(DATABASE) as raw:
            raw.execute("DROP SCHEMA IF EXISTS raftlog, public CASCADE; CREATE SCHEMA public")


def saved_host(name):
    """Returns a function that puts the files and the database back as they are now."""
    copy, script = shutil.copytree(HOST, HOST.with_name(name)), ""
    if not IS_SQLITE:
        where = ["-h", DATABASE["HOST"], "-p", str(DATABASE["PORT"]), "-U", DATABASE["USER"], DATABASE["NAME"]]
        dump = subprocess.check_output(["pg_dump", "--inserts", *where], text=True)
        script = re.sub(r"(?m)^(\\(un)?restrict |SET transaction_timeout).*", "", dump)

    def put_back():
        empty_host()
        shutil.copytree(copy, HOST, dirs_exist_ok=True)
        if script:
            with connect(DATABASE) as raw:
                raw.execute(script)

    return put_back


def make_hosts():
    """Name of a state -> function that puts the host into it."""
    hosts = {"empty": empty_host}
    empty_host()
    forked(use_stock_backend, lambda: call_command("migrate", "sessions", verbosity=0), lambda: write(ROWS[0]))
    hosts["stock"] = saved_host("stock")
    forked(lambda: raft("init --adopt --noinput"), start_node, lambda: write(ROWS[1]), record_applied_index)
    forked(lambda: raft(f"backup {BACKUP}"))
    # On SQLite, this row stays in the write-ahead log.
    forked(start_node, lambda: write(ROWS[2]), record_applied_index)
    hosts["alone"] = saved_host("alone")
    forked(add_two_members)
    hosts["member"] = saved_host("member")
    forked(damage_log)
    hosts["damaged"] = saved_host("damaged")
    return hosts


def add_two_members():
    log = read_directory(HOST / "raft")
    three = log.configuration.with_server("b", Server("ws://127.0.0.1:1", "b" * 32), voter=True)
    three = three.with_server("c", Server("ws://127.0.0.1:2", "c" * 32), voter=True)
    storage = open_storage(HOST / "raft", node_id="a")
    run = Run(1, log.last_term, log.last_log_time)
    storage.log.append(EntryBatch(log.last_index + 1, [run], [encode_configuration(three)]))
    storage.log.sync()


def damage_log():
    (segment,) = (HOST / "raft").glob("*.segment")
    segment.write_bytes(segment.read_bytes().replace(b"latest", b"lowest"))


# What must be true afterwards


def has(rows):
    with administration_of(connections["default"]).querying() as query:
        assert sorted(key for (key,) in query("SELECT session_key FROM django_session")) == rows


def serves(rows):
    start_node()
    write("new")
    has([*rows, "new"])
    assert not IdempotencyKey.objects.exists()  # raftlog's own migration has run


def kept_a_copy():
    """A file that was moved aside has every row, and none that looks complete is unreadable."""
    copies = []
    for path in HOST.glob("db.before-*[0-9]" if IS_SQLITE else "*.dump"):
        if IS_SQLITE:
            with contextlib.closing(sqlite3.connect(path)) as copy:
                copies.append("".join(copy.iterdump()))
        else:
            copies.append(subprocess.check_output(["pg_restore", "--file=-", path], text=True))
    assert any(all(row in copy for row in ROWS) for copy in copies)


def is_stock():
    assert not inspect_database("default").applied_index
    use_stock_backend()
    write("new")
    assert sorted(Session.objects.values_list("pk", flat=True)) == [*ROWS, "new"]
    assert not (HOST / "raft").exists()


def waits_for_a_snapshot():
    assert not inspect_database("default").tables
    with contextlib.closing(open_storage(HOST / "raft", node_id="a")) as storage:
        assert storage.log.base.index == storage.log.last_index - 1  # it has given up all entries that were applied


def knows_what_it_replaced():
    original = find_metadata(min(path for path in HOST.glob("raft.before-*") if path.is_dir()))
    assert original.incarnation in find_metadata(HOST / "raft").replaced_incarnations


def is_emptied():
    assert not inspect_database("default").tables
    assert not (HOST / "raft").exists()


def fetches_the_rest():
    has(ROWS)
    assert read_directory(HOST / "raft").is_recovering
    assert any(b"lowest" in path.read_bytes() for path in HOST.glob("raft/damaged-*/*.segment"))
    assert b"backed up" in next(HOST.glob("raft/*.segment")).read_bytes()


def has_a_certificate():
    directory = load_settings().certificates_directory
    ssl.create_default_context().load_cert_chain(directory / "certificate.pem", directory / "key.pem")


class Scenario(NamedTuple):
    host: str
    command: str
    checks: list[Callable[[], None]]


SCENARIOS = {
    "adopt": Scenario("stock", "init --adopt --noinput", [lambda: serves(ROWS[:1])]),
    "adopt-again": Scenario("member", "init --adopt --noinput", [lambda: serves(ROWS)]),
    "restore": Scenario("empty", f"restore {BACKUP}", [lambda: serves(ROWS[:2])]),
    "restore-replace": Scenario(
        "alone",
        f"restore {BACKUP} --replace --move-aside 3",
        [kept_a_copy, knows_what_it_replaced, lambda: serves(ROWS[:2])],
    ),
    "recover": Scenario("member", "recover --execute --noinput", [lambda: serves(ROWS)]),
    "rejoin": Scenario("member", "recover --rejoin --move-aside 3", [kept_a_copy, is_emptied]),
    "repair-log": Scenario("damaged", "repair --execute --noinput", [fetches_the_rest]),
    "repair-database": Scenario(
        "member", "repair --database --from-peers --noinput", [kept_a_copy, waits_for_a_snapshot]
    ),
    "leave": Scenario("alone", "leave --noinput", [is_stock]),
    "backup": Scenario("alone", "backup --storage backups", [lambda: raft("backup --storage backups --verify")]),
    "certificates": Scenario("empty", "certificates", [has_a_certificate]),
}


def main():
    for module in find_subcommands().values():  # import everything before the forks
        importlib.import_module(module)
    load_command_class("django.core", "migrate")
    for module in pkgutil.walk_packages(raftlog.backends.__path__, "raftlog.backends."):
        if "spatialite" not in module.name and "postgis" not in module.name:  # these need GDAL
            import_module(module.name)
    for name in (
        "raftlog.node.host_proposer",
        "raftlog.backends.postgresql.snapshot.database",
        "raftlog.backends.sqlite3.snapshot",
    ):
        import_module(name)
    import_module("django.contrib.sessions.migrations.0001_initial")
    gc.disable()
    repair.healthy_peers = lambda settings: (["b"], [])
    repair.fetch_replacement = lambda *arguments: None
    hosts = make_hosts()
    for name in sys.argv[3:]:
        scenario = SCENARIOS[name]
        run = functools.partial(raft, scenario.command)
        for number in itertools.count(1):
            print(name, number, flush=True)
            hosts[scenario.host]()
            was_killed = forked(functools.partial(kill_at, number), run)
            forked(run, *scenario.checks)
            if not was_killed:  # this was the rerun of a complete run
                break


main()
