"""Hosts that are removed, copied, gone for good, back again, or new."""

import shutil

from raftlog.testing.processes import free_ports
from tests.hosts import Host
from tests.processes.failures.operator import TIMEOUT
from tests.processes.failures.provoked import provokes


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
