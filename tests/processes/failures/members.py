"""Hosts that are removed, copied, gone for good, back again, or new."""

import shutil

from raftlog.testing.processes import free_ports
from tests.hosts import Host
from tests.processes.failures.operator import TIMEOUT
from tests.processes.failures.provoked import provokes
from tests.processes.failures.table import Failure
from tests.processes.recipes import change_settings


@provokes("A removed host needs to rejoin")
def host_was_removed(operator):
    node = operator.cluster["c"]
    operator.cluster["a"].manage("raft", "remove", "c", "--noinput", timeout=TIMEOUT)
    assert node.wait(TIMEOUT) == 3  # the exit code of `raft run` when its node was removed
    node.stop()  # it has ended: it is not missed from here on
    yield "c"


@provokes("A clone of a host is running")
def host_runs_twice(operator):
    node = operator.cluster["c"]
    directory = node.directory.with_name("copy-of-c")
    shutil.copytree(node.directory, directory, ignore=shutil.ignore_patterns("*.sock"))
    options = node.options | {"DATA_DIR": str(directory / "raft"), "BIND": f"127.0.0.1:{free_ports(1)[0]}"}
    copy = operator.cluster.nodes["the copy of c"] = Host(options, directory, node.command, node.environment)
    copy.environment["RAFTLOG_SQLITE_FILE"] = str(directory / "db.sqlite3")
    copy.start()
    yield "a"
    operator.cluster.wait_for(lambda _: (node.status() or {}).get("leader_id"), TIMEOUT, "the member continues")
    yield
    operator.cluster.nodes.pop("the copy of c").close()


@provokes("A majority of the hosts is permanently lost")
def majority_is_gone(operator):
    operator.cluster.kill("bc")
    yield "a"
    operator.members = "a"


@provokes("A host returns after `raft recover`")
def host_comes_back(operator):
    assert operator.members == "a"  # it follows the one before
    node = operator.cluster["b"]
    node.start()
    operator.wait_until_up(node)
    yield "b"
    operator.members = "ab"


@provokes("A new host is waiting to be added")
def new_host_waits(operator):
    assert operator.members == "ab"  # it follows the one before
    node = operator.cluster["c"]
    shutil.rmtree(node.directory)
    node.start()
    operator.wait_until_up(node)
    yield "c"
    operator.members = "abc"


@provokes("A majority has lost its disks")
def majority_is_emptied(operator):
    operator.cluster.kill("ab")
    for node_id in "ab":
        node = operator.cluster[node_id]
        shutil.rmtree(node.directory)
        node.start()
        operator.wait_until_up(node)
    yield "a"
    for node_id in "ac":
        code, output = operator.run(operator.cluster[node_id], "python manage.py raft status")
        assert (code, "raft recover --execute" in output) == (1, True), output
        assert not any(text in output for text in ("raft replace", "raft add", "migrate", "not formed")), output
    yield
    for node_id in "ab":
        add = Failure("", f"{node_id} is waiting to be added", [("c", f"python manage.py raft add {node_id} …")])
        operator.wait_until_told("c", add)
        operator.carry_out()


@provokes("A single host's database has no log")
def development_database_gets_members(operator):
    operator.cluster.kill("abc")
    for each in operator.cluster:
        shutil.rmtree(each.directory)
    node = operator.cluster["c"]
    members = node.options["MEMBERS"]
    change_settings(node, MEMBERS={"c": members["c"]})
    node.start()
    operator.wait_until_up(node)
    node.manage("migrate", "--run-syncdb", timeout=TIMEOUT)
    operator.written.clear()
    operator.write(node)
    node.stop()
    shutil.rmtree(node.settings.data_dir)
    change_settings(node, MEMBERS=members)
    operator.start_in_vain(node)
    assert "may be the only copy" in node.output()
    yield "c"
    yield
    for node_id in "ab":
        operator.cluster[node_id].start()
        operator.wait_until_up(operator.cluster[node_id])
    node.manage("raft", "add", timeout=TIMEOUT)
