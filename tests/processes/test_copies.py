"""A copy of the database changes neither the original nor its log, on both engines (rule: own database)."""

import copy
import json
import sqlite3
import subprocess
from contextlib import closing

import pytest

from raftlog.exceptions import RaftlogError
from tests import services
from tests.hosts import TIMEOUT, HostCluster
from tests.marks import ENGINES, LONG_POSTGRESQL
from tests.processes.postgresql_hosts import DATABASE, PostgresqlCluster
from tests.processes.recipes import follow

pytestmark = pytest.mark.processes

SETTINGS = "tests.processes.copy_settings"
SHOP = "from benchmarks.commands.shop.commands import *\nfrom django.db import connection, transaction\n"
STOCK = SHOP + "print(*Item.objects.values_list('stock', flat=True))"
BUY = SHOP + "buy.propose(item_id=1, quantity=1)"
DROP_COLUMN = (
    SHOP + "with connection.schema_editor() as editor: editor.remove_field(Item, Item._meta.get_field('stock'))"
)
WRITES = (
    SHOP + "Item.objects.all().delete()",
    SHOP + "Item.objects.create(name='new', stock=1)",
    SHOP + "with transaction.atomic(): Item.objects.update(stock=0)",
    SHOP + "import asyncio; asyncio.run(buy.apropose(item_id=1, quantity=1))",
    BUY,
    DROP_COLUMN,
)
REFUSAL = r"(?s)but the log in \S+ is applied to .*raft init\s+--copy.*raft repair --moved"


def make_cluster(engine, count, directory):
    cluster_class = PostgresqlCluster if engine == "postgresql" else HostCluster
    return cluster_class(count, directory, settings_module=SETTINGS)


def begin(cluster):
    cluster.begin("--run-syncdb")
    cluster["a"].shell(SHOP + "Item.objects.create(name='ale', stock=10)")
    cluster.wait_all_applied(TIMEOUT)


def with_database(host, name):
    """Return the host as a process sees it whose DATABASES names another, empty database."""
    other = copy.copy(host)
    if hasattr(host, "server"):
        other.environment = host.environment | {"TEST_POSTGRESQL": json.dumps(host.server.create_database(name))}
    else:
        other.environment = host.environment | {"RAFTLOG_SQLITE_FILE": str(host.directory / name)}
    return other


def with_copy(host, name="trial"):
    other = with_database(host, name)
    if hasattr(host, "server"):
        server = ["--host=127.0.0.1", f"--port={host.server.port}", "--username=postgres"]
        dump = subprocess.check_output([services.program("pg_dump"), *server, DATABASE])
        subprocess.run([services.program("psql"), *server, name], input=dump, capture_output=True, check=True)
    else:
        with closing(sqlite3.connect(host.database)) as source, closing(sqlite3.connect(host.directory / name)) as to:
            source.backup(to)
    return other


def assert_refused(host, *arguments):
    with pytest.raises(RaftlogError, match=REFUSAL):
        host.manage(*arguments)


def assert_no_write_succeeds(host):
    for code in WRITES:
        assert_refused(host, "shell", "-c", code)


@pytest.mark.parametrize("engine", ["sqlite3", LONG_POSTGRESQL])
def test_a_copy_beside_a_running_cluster_is_refused_until_it_has_its_own_log(engine, tmp_path):
    with make_cluster(engine, 3, tmp_path) as cluster:
        begin(cluster)
        host = cluster.followers[0]  # on PostgreSQL, its transactions would run on another host's original
        trial = with_copy(host)
        assert_no_write_succeeds(trial)
        assert_refused(trial, "raft", "run")
        assert_refused(trial, "raft", "backup", str(tmp_path / "backup"))
        assert_refused(with_database(host, "empty"), "shell", "-c", BUY)

        directory = str(tmp_path / "trial-log")
        with pytest.raises(RaftlogError, match="is not a copy"):
            host.manage("raft", "init", "--copy", directory, "--noinput")
        with pytest.raises(RaftlogError, match="neither empty nor the data directory of a copy"):
            trial.manage("raft", "init", "--copy", str(cluster.leader.settings.data_dir), "--noinput")
        for _ in range(2):  # as after an interruption
            assert f"RAFTLOG_DATA_DIR={directory}" in trial.manage("raft", "init", "--copy", directory, "--noinput")
        trial.environment["RAFTLOG_DATA_DIR"] = directory
        trial.manage("migrate")
        trial.shell(BUY)
        assert trial.shell(STOCK) == "9"
        trial.shell(DROP_COLUMN)

        assert [each.shell(STOCK) for each in cluster] == ["10"] * 3
        assert "3 of 3 up" in host.manage("raft", "status")
        assert not (host.settings.data_dir / "last_end").exists()


@pytest.mark.parametrize("engine", ["sqlite3", LONG_POSTGRESQL])
def test_without_a_node_a_copy_takes_the_log_only_once_it_is_confirmed_as_moved(engine, tmp_path):
    with make_cluster(engine, 1, tmp_path) as cluster:
        begin(cluster)
        original = cluster["a"]
        original.manage("raft", "backup", str(tmp_path / "backup"))
        original.shell(BUY)
        assert original.stop(TIMEOUT) == 0
        moved = with_copy(original)
        assert_no_write_succeeds(moved)
        for subcommand in ("leave", "init --adopt", "recover --rejoin", "repair --database"):
            assert_refused(moved, "raft", *subcommand.split(), "--move-aside=all")
        assert_refused(moved, "raft", "restore", str(tmp_path / "backup"), "--replace", "--move-aside=all")
        assert_refused(moved, "raft", "run")
        with pytest.raises(RaftlogError, match="Pass --noinput"):
            moved.manage("raft", "repair", "--moved")
        original.shell(BUY)
        assert original.shell(STOCK) == "8"

        cluster.nodes["a"] = moved
        follow("moved-database", cluster)
        moved.shell(BUY)
        assert moved.shell(STOCK) == "7"
        assert_refused(original, "shell", "-c", BUY)


@pytest.mark.parametrize("engine", ["sqlite3", LONG_POSTGRESQL])
def test_the_original_is_no_copy_while_data_dir_still_names_an_earlier_trial(engine, tmp_path):
    with make_cluster(engine, 1, tmp_path) as cluster:
        begin(cluster)
        original, first, second = cluster["a"], str(tmp_path / "first"), str(tmp_path / "second")
        trial = with_copy(original)
        trial.manage("raft", "init", "--copy", first, "--noinput")

        forgetful = copy.copy(original)
        for data_dir in first, str(tmp_path / "deleted"):
            forgetful.environment = original.environment | {"RAFTLOG_DATA_DIR": data_dir}
            with pytest.raises(RaftlogError, match="cannot be told from the original"):
                forgetful.manage("raft", "init", "--copy", second, "--noinput")
        original.shell(BUY)
        assert original.shell(STOCK) == "9"

        trial.manage("raft", "init", "--copy", second, "--noinput")  # it no longer belongs to the site's cluster


@pytest.mark.long("clusters")
@pytest.mark.parametrize("engine", ENGINES)
def test_an_empty_database_is_filled_and_becomes_the_real_one(engine, tmp_path):
    with make_cluster(engine, 1, tmp_path) as cluster:
        begin(cluster)
        original = cluster["a"]
        assert original.stop(TIMEOUT) == 0
        new = with_database(original, "new")
        new.shell(BUY)
        assert new.shell(STOCK) == "9"
        assert_refused(original, "shell", "-c", BUY)
