"""Looking into a running cluster: its log, its threads, the rows of all nodes; and healing the one that differs."""

import contextlib
import json
import sqlite3

import pytest

from raftlog.exceptions import RaftlogError
from tests.hosts import HostCluster
from tests.processes.upgrade.releases import install

pytestmark = pytest.mark.long("scenarios")

BOUND = 120.0  # seconds for anything
IMPORTS = "from upgraded_shop.commands import buy; from upgraded_shop.models import Item"
TABLE = "upgraded_shop_item"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("inspect")
    with HostCluster(3, directory, settings_module="tests.processes.upgrade.settings") as made:
        for node in made:
            install(node, 0)
        made.begin()
        code = "[Item.objects.create(name=f'item {n}', stock=n) for n in range(3)]; buy.propose('screw', -9)"
        made["a"].shell(f"{IMPORTS}\n{code}")
        made.wait_all_applied(timeout=BOUND)
        yield made


def raft(node, *arguments):
    """(whether it ended with 0, what it printed as JSON, a list of objects)"""
    try:
        output, succeeded = node.manage("raft", *arguments, timeout=BOUND), True
    except RaftlogError as error:
        output, succeeded = str(error), False
    return succeeded, [json.loads(line) for line in output.splitlines() if line.startswith(("{", "["))]


def edit(node, sql):
    with contextlib.closing(sqlite3.connect(node.database, timeout=60)) as raw:
        raw.execute(sql)
        raw.commit()


def test_raft_log_decodes_the_log_of_any_node(cluster):
    ok, entries = raft(cluster["b"], "log", "--json", "--grep", "screw|item 2")
    assert ok
    transaction, command = entries
    assert command["command"] == "upgraded_shop.buy"
    assert (command["arguments"], command["outcome"]) == ({"reference": "screw", "quantity": -9}, "succeeded")
    assert {change["table"] for change in command["changes"]} == {TABLE, "upgraded_shop_order"}
    [change] = transaction["changes"]
    assert (change["operation"], change["table"], transaction["committed"]) == ("insert", TABLE, True)
    assert (change["values"]["name"], change["values"]["stock"]) == ("item 2", 2)
    assert raft(cluster["b"], "log", "--json", "--node", "c", "--grep", "screw|item 2") == (True, entries)


def test_raft_threads_shows_the_threads_of_a_node(cluster):
    ok, [threads] = raft(cluster["a"], "threads", "--json", "--stacks")
    assert ok
    found = {thread["name"]: thread for thread in threads}
    assert found["raftlog-a-apply"]["doing"] == "waiting for committed entries"
    assert any("raft/server/apply.py" in frame for frame in found["raftlog-a-apply"]["stack"])
    assert {"raftlog-a-peer-b", "raftlog-a-peer-c", "raftlog-a-log-sync", "MainThread"} <= found.keys()


def test_a_row_edited_by_hand_is_found_by_digest_and_healed_by_repair(cluster):
    ok, [in_sync] = raft(cluster["a"], "check-replicas", "--json")
    assert ok
    assert (in_sync["identical"], in_sync["differences"], in_sync["incomplete"]) == (["a", "b", "c"], [], [])
    assert in_sync["tables"][TABLE]["rows"] == 4

    leader = cluster.wait_for_leader(timeout=BOUND)
    victim = next(node for node in cluster if node.node_id != leader)
    edit(victim, f"UPDATE {TABLE} SET stock = 77 WHERE name = 'nail'")
    ok, [differs] = raft(cluster[leader], "check-replicas", "--json")
    assert not ok
    assert (differs["exit_code"], differs["majority"]) == (1, True)
    [difference] = differs["differences"]
    assert (difference["node"], difference["table"], difference["cause"]) == (victim.node_id, TABLE, "not by the log")
    [row] = difference["rows"]
    assert (row["reference"]["stock"], row["node"]["stock"]) == (9, 77)
    with pytest.raises(RaftlogError) as ended:
        cluster[leader].manage("raft", "check-replicas", timeout=BOUND)
    shown = str(ended.value)
    assert f"stock: 9 on {differs['reference']}, 77 on {victim.node_id}" in shown
    assert "manage.py raft repair --database" in shown

    assert not raft(victim, "repair", "--database", "--noinput")[0]  # while its node runs
    cluster.wait_for(
        lambda found: bool(found[victim.node_id] and found[victim.node_id]["divergence"]), BOUND, "it knows by itself"
    )
    assert victim.stop(timeout=60) == 0
    with pytest.raises(
        RaftlogError,
        match=r"1 row that \w lacks .* \(in \w+\)\. Nothing was changed.* --move-aside 1",
    ):
        victim.manage("raft", "repair", "--database", "--noinput", timeout=BOUND)
    ok, [repaired] = raft(victim, "repair", "--database", "--from-peers", "--move-aside", "1", "--json")
    assert ok
    assert "a snapshot of" in repaired["source"]
    victim.start()
    # Not from its own log: that begins later.
    statuses = cluster.wait_for(
        lambda found: bool((found[victim.node_id] or {}).get("last_applied")), BOUND, "it has installed a snapshot"
    )
    assert statuses[victim.node_id]["first_index"] > 1
    cluster.wait_all_applied(timeout=BOUND)
    ok, [healed] = raft(victim, "check-replicas", "--json")
    assert ok, healed
    assert (healed["identical"], healed["tables"][TABLE]) == (["a", "b", "c"], in_sync["tables"][TABLE])
    with contextlib.closing(sqlite3.connect(repaired["kept"].partition(" is now ")[2])) as raw:
        assert raw.execute(f"SELECT stock FROM {TABLE} WHERE name = 'nail'").fetchone() == (77,)
