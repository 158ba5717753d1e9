"""A database that is not what the log made it is found within seconds, named, kept apart, and healed.

Rule: fingerprints.
"""

import json
import os
import sqlite3
import subprocess

import pytest

from raftlog.exceptions import RaftlogError
from raftlog.raft.transport.client_requests import GetReadIndex
from raftlog.utils import clock
from tests.hosts import HostCluster
from tests.processes.orm_site import contents

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

SECONDS = 5.0  # in which it must be found and named, on a machine that has time
BOUND = 60.0  # seconds for everything else
TABLE = "bank_account"
SHELL = ("shell", "-v", "0", "-c")
IMPORTS = """
from demo_site.bank.models import Account
from tests.processes.dice.commands import throw
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("divergence")
    with HostCluster(3, directory, settings_module="tests.processes.dice_settings") as made:
        made.begin()
        rows = "[Account(name=f'account {n}', balance=n, paid_in=n) for n in range(20)]"
        made["a"].manage(*SHELL, f"{IMPORTS}; Account.objects.bulk_create({rows})".replace("\n; ", "\n"), timeout=BOUND)
        made.wait_all_applied(timeout=BOUND)
        yield made


@pytest.fixture(autouse=True)
def equal_before_and_after(cluster):
    """Every case begins and ends with three nodes that know each other to be in sync."""
    wait_until_in_sync(cluster)
    yield
    wait_until_in_sync(cluster)
    found = [contents(node) for node in cluster]
    assert found[0] == found[1] == found[2]


def wait_until_in_sync(cluster):
    def reached(statuses):
        if None in statuses.values():
            return False
        # As far as the migrations and rows of the fixture, which every node has applied.
        return all(
            len([index for index in status["fingerprint"]["in_sync"].values() if index >= 4]) == 2
            and not status["differing_peers"]
            and status["divergence"] is None
            for status in statuses.values()
        )

    cluster.wait_for(reached, BOUND, "all nodes found each other in sync")
    cluster.wait_all_applied(timeout=BOUND)


def edit(node, sql):
    raw = sqlite3.connect(node.database, timeout=30)
    raw.execute(sql)
    raw.commit()
    raw.close()


def roles(cluster):
    """[leader, a follower, the other follower]. The tests' parameter `role` is a position in this list."""
    leader = cluster.wait_for_leader(timeout=BOUND)
    return [leader, *[node.node_id for node in cluster if node.node_id != leader]]


def wait_for_divergence(cluster, victim, began):
    """Wait until the node's status names its divergence, and return that part. The test fails if it takes too long."""
    statuses = cluster.wait_for(
        lambda found: bool(found[victim] and found[victim]["divergence"]), BOUND, f"{victim} knows that it has diverged"
    )
    took = clock.monotonic() - began
    print(f"found and named after {took:.2f} s")
    # Eight other test runs on two cores are no reason to fail.
    assert took < SECONDS * max(1.0, os.getloadavg()[0] / (os.cpu_count() or 1))
    return statuses[victim]["divergence"]


def assert_serves_no_reads(node):
    answer = node.client().send(GetReadIndex(5.0), timeout=10)
    assert answer.index == 0
    assert "has diverged" in answer.reason


def assert_kept_apart(cluster, victim):
    """The node refuses what it must; the other two continue, and say who differs."""
    node = cluster[victim]
    others = [other for other in cluster if other.node_id != victim]
    assert_serves_no_reads(node)
    with pytest.raises(RaftlogError, match="has diverged"):
        node.manage(*SHELL, f"{IMPORTS}\nAccount.objects.create(name='refused', balance=0, paid_in=0)", timeout=BOUND)
    assert cluster.wait_for_leader(timeout=BOUND, other_than=[victim]) != victim
    written = f"{IMPORTS}\nprint(Account.objects.get_or_create(name='after {victim}', balance=0, paid_in=0)[0].name)"
    assert f"after {victim}" in others[0].manage(*SHELL, written, timeout=BOUND)
    for other in others:
        assert other.client().send(GetReadIndex(20.0), timeout=30).index > 0
    cluster.wait_for(
        lambda found: all(list(found[other.node_id]["differing_peers"]) == [victim] for other in others),
        BOUND,
        f"the others say that {victim} differs",
    )
    status = node.status(timeout=10)
    assert status["role"] == "follower"
    assert not status["healthy"]
    assert status["divergence"]["node_id"] == victim
    printed = node.log_file.read_text()
    assert f"CRITICAL raftlog.divergence: {victim}" in printed
    assert "raft repair --database" in printed
    signals = [json.loads(line.removeprefix("SIGNAL ")) for line in printed.splitlines() if line.startswith("SIGNAL ")]
    assert signals[-1] == {name: status["divergence"][name] for name in ("node_id", "index", "tables")}
    shown = others[0].manage("raft", "status", timeout=BOUND)
    assert "has diverged" in " ".join(shown.split())


def heal(cluster, victim):
    """Heal the node as the error and docs/operations/recovery.md say."""
    node = cluster[victim]
    assert node.stop() == 0
    for suffix in ("", "-wal", "-shm"):
        node.database.with_name(node.database.name + suffix).unlink(missing_ok=True)
    node.start()


UPDATE = f"UPDATE {TABLE} SET balance = 777 WHERE name = 'account 3'"
INSERT = f"INSERT INTO {TABLE} (id, name, balance, paid_in) VALUES (5000, 'by hand', 1, 1)"
# A large statement leaves its table without a checksum.
LARGE_UPDATE = """
from django.db.models import F
from raftlog.sql import large_statements
large_statements.LARGE_ROWS = 5
Account.objects.update(paid_in=F("balance") * 2)
"""
DELETE = f"DELETE FROM {TABLE} WHERE name = 'account 4'"


@pytest.mark.parametrize(
    ("role", "sql", "name", "missing"),
    [(0, INSERT, "by hand", "there"), (2, DELETE, "account 4", "here")],
    ids=["insert on the leader", "delete on a follower"],
)
def test_a_row_edited_by_hand_is_found_and_named(cluster, role, sql, name, missing):
    victim = roles(cluster)[role]
    began = clock.monotonic()
    edit(cluster[victim], sql)
    found = wait_for_divergence(cluster, victim, began)
    assert (found["cause"], found["tables"]) == ("not by an entry", [TABLE])
    (row,) = found["rows"]
    assert (row["table"], row["missing"]) == (TABLE, missing)
    assert row["key"] == [5000] or sql != INSERT
    assert repr(name) not in str(cluster[victim].status(timeout=10)) + cluster[victim].log_file.read_text()
    assert_serves_no_reads(cluster[victim])
    if role == 0:
        assert_kept_apart(cluster, victim)
    heal(cluster, victim)


def test_a_process_with_the_stock_engine_is_reported_as_the_likely_cause(cluster):
    victim = cluster[roles(cluster)[1]]
    assert victim.status(timeout=10)["warnings"] == []
    write = "from demo_site.bank.models import Account; Account.objects.create(name='stock', balance=0, paid_in=0)"
    stock = victim.environment | {"DJANGO_SETTINGS_MODULE": "tests.processes.stock_settings"}
    subprocess.run([*victim.command, *SHELL, write], env=stock, check=True)
    wait_for_divergence(cluster, victim.node_id, clock.monotonic())
    problems = victim.status(timeout=10)["problems"]
    assert any("a process that runs with Django's own ENGINE" in each["text"] for each in problems)
    heal(cluster, victim.node_id)


def test_an_edit_of_an_unhashed_table_is_found_when_the_majority_has_established_its_checksum(cluster):
    victim = roles(cluster)[0]
    cluster[victim].manage(*SHELL, IMPORTS + LARGE_UPDATE, timeout=BOUND)
    edit(cluster[victim], f"UPDATE {TABLE} SET balance = -1 WHERE name = 'account 7'")
    statuses = cluster.wait_for(lambda found: bool(found[victim] and found[victim]["divergence"]), BOUND, "it knows")
    assert [name for name, status in statuses.items() if status and status["divergence"]] == [victim]
    assert statuses[victim]["divergence"]["rows"][0]["columns"] == ["balance"]
    heal(cluster, victim)


def test_a_row_edited_while_the_node_was_down_is_found_when_it_is_back(cluster):
    victim = roles(cluster)[1]
    cluster[victim].stop()
    edit(cluster[victim], UPDATE)
    cluster[victim].start()
    cluster.wait_for(lambda found: found[victim] is not None, BOUND, "it is back")
    found = wait_for_divergence(cluster, victim, clock.monotonic())
    assert found["tables"] == [TABLE]
    assert [row["columns"] for row in found["rows"]] == [["balance"]]
    # It remembers across restarts, until it is healed.
    cluster[victim].stop()
    cluster[victim].start()
    cluster.wait_for(lambda found: found[victim] is not None, BOUND, "it is back")
    assert_serves_no_reads(cluster[victim])
    heal(cluster, victim)


def test_a_command_that_is_not_deterministic_leaves_the_hosts_equal(cluster):
    thrown = int(cluster.followers[0].shell(f"{IMPORTS}\nprint(throw.propose(name='account 5'))"))
    cluster.wait_all_applied(timeout=BOUND)
    assert [node.query(f"SELECT balance FROM {TABLE} WHERE name = 'account 5'") for node in cluster] == [
        [(thrown,)]
    ] * 3


CREATE = """
from django.db import connection
connection.cursor().execute("CREATE TABLE made (id integer PRIMARY KEY)")
"""


def test_a_host_that_alone_refuses_a_schema_entry_is_named_and_continues_once_repaired(cluster):
    leader, alone, third = roles(cluster)
    edit(cluster[alone], "CREATE TABLE made (x)")
    cluster[leader].manage(*SHELL, CREATE, timeout=BOUND)
    cluster.wait_for(lambda found: "already exists" in str(found[alone]), BOUND, f"{alone} says what it cannot apply")
    written = f"{IMPORTS}\nprint(Account.objects.create(name='meanwhile', balance=0, paid_in=0).name)"
    assert "meanwhile" in cluster[third].manage(*SHELL, written, timeout=BOUND)
    edit(cluster[alone], "DROP TABLE made")


def test_a_schema_entry_that_the_majority_refuses_is_refused(cluster):
    """Its caller gets the database's own error, and the one host that could apply it becomes as the others are."""
    first, *others = roles(cluster)
    for name in others:
        edit(cluster[name], "CREATE TABLE refused (x)")
    with pytest.raises(RaftlogError, match="OperationalError: table refused already exists"):
        cluster[first].manage(*SHELL, CREATE.replace("made", "refused"), timeout=BOUND)
    cluster.wait_all_applied(timeout=BOUND)
    for node in cluster:
        edit(node, "DROP TABLE IF EXISTS refused")
