"""A search table that somebody has edited on one host is named, and rebuilt."""

import sqlite3
from contextlib import closing

import pytest

from raftlog.backends.sqlite3.inspection.contents import differences, read_contents
from raftlog.exceptions import RaftlogError
from tests.hosts import HostCluster

pytestmark = pytest.mark.long("scenarios")

MAKE = """
from django.db import connection
with connection.cursor() as cursor:
    cursor.execute("CREATE TABLE note (id integer PRIMARY KEY, body text)")
    cursor.execute("CREATE VIRTUAL TABLE search USING fts5(body, content=note, content_rowid=id)")
    cursor.execute("CREATE TRIGGER added AFTER INSERT ON note BEGIN "
                   "INSERT INTO search (rowid, body) VALUES (new.id, new.body); END")
    cursor.execute("INSERT INTO note VALUES (1, 'tea'), (2, 'coffee')")
"""


def test_a_digest_names_the_host_and_a_repair_rebuilds_the_table(tmp_path):
    with HostCluster(3, tmp_path) as cluster:
        cluster.begin()
        cluster["a"].shell(MAKE)
        cluster.wait_all_applied(timeout=60)
        with closing(sqlite3.connect(cluster["c"].database)) as raw:
            raw.execute("INSERT INTO search (rowid, body) VALUES (1, 'by hand')")
            raw.commit()
        with pytest.raises(RaftlogError, match="c, table search: differs"):
            cluster["a"].manage("raft", "check-replicas")
        cluster["c"].stop()
        cluster["c"].manage("raft", "repair", "--database", "--noinput")
        cluster["c"].start()
        cluster.wait_for(lambda found: found["c"], 60, "c answers")
        cluster.wait_all_applied(timeout=60)
        assert "a, b, c are identical" in cluster["a"].manage("raft", "check-replicas")
        one, other = (read_contents(cluster[name].database) for name in "ac")
        assert differences(one, other) == []
        assert any("tea" in row for row in one["search"].rows)
