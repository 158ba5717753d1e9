"""ANALYZE, `raft vacuum` and `raft compact` reach every host of a running cluster (rule: upkeep)."""

import json
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from raftlog.exceptions import RaftlogError
from tests.backends.postgresql import connect
from tests.hosts import HostCluster
from tests.processes.postgresql_databases import cluster_of, server
from tests.waiting import wait_until

__all__ = ["server"]  # the fixture

pytestmark = pytest.mark.long("scenarios")

BOUND = 120
WORK = """
from django.db import connection, transaction
run = connection.cursor().execute
run("CREATE TABLE note (number integer, text text)")
run("CREATE INDEX note_number ON note (number)")
for number in range(20):
    text = ("a secret" if number % 10 else "harmless") + os.urandom(50_000).hex()
    run("INSERT INTO note VALUES (%s, %s)", [number, text])
run("DELETE FROM note WHERE number % 10 > 0")
with transaction.atomic():
    run("ANALYZE note")
"""


def shell(node, code):
    return node.shell(f"import os\n{code}")


def raft(node, subcommand):
    return json.loads(node.manage("raft", subcommand, "--noinput", "--json", timeout=BOUND).splitlines()[-1])["nodes"]


def files_with_the_secret(cluster):
    files = [file for node in cluster for file in node.directory.rglob("*") if file.is_file()]
    return {file.suffix for file in files if b"a secret" in file.read_bytes()}


def test_sqlite_hosts_get_statistics_and_forget_deleted_rows(tmp_path):
    with HostCluster(3, tmp_path, settings_module="tests.processes.orm_settings") as cluster:
        cluster.start()
        leader = cluster.wait_for_leader(BOUND)
        shell(cluster["a"], WORK)
        assert ".segment" in files_with_the_secret(cluster)
        assert all(node["compacted"] for node in raft(cluster["b"], "compact").values())
        vacuumed = raft(cluster["b"], "vacuum")
        assert list(vacuumed)[-1] == leader
        assert all(node["bytes"] < 1_000_000 < node["bytes_before"] for node in vacuumed.values())
        shell(
            cluster["c"], "from django.db import connection\nconnection.cursor().execute('UPDATE note SET number = 1')"
        )
        cluster.wait_all_applied(timeout=BOUND)
        assert files_with_the_secret(cluster) == set()
        for node in cluster:
            with closing(sqlite3.connect(node.database)) as file:
                assert file.execute("SELECT stat FROM sqlite_stat1 WHERE tbl = 'note'").fetchall() == [("2 1",)]
                assert file.execute("SELECT rowid, number FROM note").fetchall() == [(1, 1), (11, 1)]


def test_postgresql_hosts_get_statistics_and_shrink(tmp_path, server):
    def value(node, selected):
        with connect({**server[0], "NAME": f"{server[1]}_{node.node_id}"}) as connection:
            return connection.execute(f"SELECT {selected}").fetchone()[0]

    with cluster_of(server, tmp_path) as cluster:
        cluster.start()
        cluster.wait_for_leader(BOUND)
        shell(cluster["a"], WORK)
        rows = "(SELECT reltuples FROM pg_class WHERE relname = 'note')"
        wait_until(lambda: all(value(node, rows) == 2 for node in cluster), "every host has statistics")
        assert not any(node["error"] for node in raft(cluster["b"], "vacuum").values())
        assert all(value(node, "pg_total_relation_size('note')") < 500_000 for node in cluster)


def test_a_sqlite_reader_that_keeps_deleted_rows_is_reported(tmp_path):
    with HostCluster(1, tmp_path, settings_module="tests.processes.orm_settings") as cluster:
        cluster.start()
        cluster.wait_for_leader(BOUND)
        host = cluster["a"]
        shell(host, WORK)
        raft(host, "compact")
        with closing(sqlite3.connect(host.database)) as reader:
            reader.execute("BEGIN")
            reader.execute("SELECT count(*) FROM note").fetchall()
            with pytest.raises(RaftlogError, match=r"(?s)ended with 2.*the old pages remain"):
                raft(host, "vacuum")
            shell(host, "from django.db import connection\nconnection.cursor().execute('VACUUM')")
        raft(host, "vacuum")
        assert files_with_the_secret(cluster) == set()


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_an_older_postgresql_transaction_is_cancelled_in_time_or_reported(tmp_path, server, is_cancelled):
    """A transaction is cancelled when the vacuum reaches a table that it has read, which here is the last one."""
    database = {**server[0], "NAME": f"{server[1]}_a"}
    with cluster_of(server, tmp_path, count=1) as cluster, connect(database) as reader, connect(database) as observer:
        cluster.start()
        cluster.wait_for_leader(BOUND)
        host = cluster["a"]
        run = "from django.db import connection\nrun = connection.cursor().execute\n"
        shell(host, run + "run('CREATE TABLE note AS SELECT 1 AS n')")
        shell(host, run + "run('CREATE TABLE large AS SELECT generate_series(1, 20000) AS n')")
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        reader.execute("SELECT count(*) FROM large" if is_cancelled else "SELECT 1")
        shell(host, run + "run('DELETE FROM note')")
        if not is_cancelled:
            with pytest.raises(RaftlogError, match=r"(?s)ended with 2.*old rows remain in note,"):
                raft(host, "vacuum")
            reader.execute("ROLLBACK")
        raft(host, "vacuum")
        reader.close()
        assert observer.execute("SELECT pg_relation_size('note')").fetchall() == [(0,)]


WRITER = """
from django.db import connection
import raftlog
while not os.path.exists({stop!r}):
    try:
        connection.cursor().execute("INSERT INTO visit VALUES (1)")
        print("acknowledged")
    except raftlog.exceptions.RetryableError:
        pass
connection.cursor().execute("INSERT INTO visit VALUES (1)")
print("acknowledged")
"""


@pytest.mark.parametrize("count", [1, 3])
def test_a_postgresql_primary_is_vacuumed_under_steady_writes(tmp_path, server, count):
    def visits(node):
        with connect({**server[0], "NAME": f"{server[1]}_{node.node_id}"}) as connection:
            return connection.execute("SELECT count(*) FROM visit").fetchone()[0]

    with cluster_of(server, tmp_path, count=count) as cluster, ThreadPoolExecutor() as pool:
        cluster.start()
        cluster.wait_for_leader(BOUND)
        host, stop = cluster["a"], tmp_path / "stop"
        shell(host, "from django.db import connection\nconnection.cursor().execute('CREATE TABLE visit (n int)')")
        writers = [pool.submit(shell, host, WRITER.format(stop=str(stop))) for _ in range(2)]
        try:
            wait_until(lambda: visits(host) > 20, "the writers have begun")
            assert not any(node["error"] for node in raft(host, "vacuum").values())
        finally:
            stop.touch()
        acknowledged = sum(writer.result().count("acknowledged") for writer in writers)
        cluster.wait_all_applied(timeout=BOUND)
        assert [visits(node) for node in cluster] == [acknowledged] * count
