"""What an operator does while both builds run. Each function checks the outcome, and leaves three healthy voters."""

import re
from functools import partial

from tests.upgrade.results import differing_fields

ATTEMPTS = 8  # for two results to agree on a field that comes and goes, such as a member's lag


def make_leader(cluster, host):
    """Transfer the leadership with a subcommand of the other build."""
    asking = cluster.host_with(cluster.other_than(host.build))
    assert asking.raft("transfer", host.node_id)["leader_id"] == host.node_id
    assert cluster.wait_until_healthy(asking)["leader_id"] == host.node_id


def assert_builds_agree(cluster, get_result, what):
    """Compare `get_result(build)` for the two builds, and return the old build's result."""
    differing = None
    for _ in range(ATTEMPTS):
        old, new = get_result(cluster.old), get_result(cluster.new)
        found = differing_fields(old, new)
        differing = found if differing is None else differing & found
        if not differing:
            return old
    raise AssertionError(f"the builds disagree on {sorted(differing)} in `raft {what}`")


def inspect_with_both_builds(cluster, *arguments):
    """Run a subcommand of each build on an upgraded host, and return the old build's result, once both agree."""
    host = cluster.host_with(cluster.new)
    return assert_builds_agree(cluster, lambda build: host.raft(*arguments, build=build), " ".join(arguments))


def check_replicas(cluster, host, build):
    """Return the result of a `raft check-replicas` that has found all running nodes identical."""
    result = host.raft("check-replicas", build=build)
    assert result["exit_code"] == 0, result
    assert result["identical"] == [each.node_id for each in cluster.running]
    return result


def inspect_cluster(cluster, leader):
    """Run the subcommands that ask every member."""
    status = inspect_with_both_builds(cluster, "status")
    roles = {row["node_id"]: row["role"] for row in status["members"]}
    assert roles == {host.node_id: "leader" if host is leader else "follower" for host in cluster.running}
    assert inspect_with_both_builds(cluster, "members")["leader_id"] == leader.node_id
    assert inspect_with_both_builds(cluster, "time")["log_time"]
    assert_builds_agree(cluster, partial(check_replicas, cluster, cluster.host_with(cluster.new)), "check-replicas")
    assert inspect_with_both_builds(cluster, "check-host")["ok"]
    for build in (cluster.old, cluster.new):
        _wait_until_no_node_is_delayed(cluster, cluster.host_with(build))


def _wait_until_no_node_is_delayed(cluster, host):
    """`raft activity` reports a delay for a node whose answer it cannot read."""
    cluster.wait_until(lambda: not host.raft("activity")["delays"], "every node reports its activity")


def inspect_node(cluster, host):
    """Run the subcommands that ask one member."""
    threads = inspect_with_both_builds(cluster, "threads", "--node", host.node_id)
    assert any(thread["doing"] for thread in threads)
    calls = inspect_with_both_builds(cluster, "log", "--node", host.node_id, "--command", "project.add_note")
    assert calls
    other_build = cluster.other_than(host.build)
    assert host.raft("dashboard-url", build=other_build)["url"].startswith(host.http_address)
    assert "raftlog_commit_index" in host.manage("raft", "metrics", build=other_build)


def run_schedule(cluster, leader):
    """Have the leader run the periodic command for a subcommand of the other build."""
    host = cluster.host_with(cluster.other_than(leader.build))

    def make_due():
        done = host.run("raft", "scheduled", "--run", "--schedule", "project.leap_day", "--noinput")
        # The subcommand's transaction can conflict with the applications, which schedule calls all the time.
        assert done.returncode == 0 or "Retry the transaction" in done.stdout, done.stdout
        return done.returncode == 0

    cluster.wait_until(make_due, "the periodic command is due")
    cluster.wait_until(
        lambda: not host.raft("scheduled", "--command", "project.leap_day")["calls"], "the periodic command has run"
    )


def add_and_remove_host(cluster, leader, name):
    """Add a host with the other build than the leader's. The log is compacted first, so it needs a snapshot."""
    build = cluster.other_than(leader.build)
    asking = cluster.host_with(build)
    joining = cluster.new_host(name, build)
    joining.start()
    compacted = asking.raft("compact", "--noinput")["nodes"]
    assert [node["compacted"] for node in compacted.values()] == [True] * 3
    cluster.wait_for_status(joining, lambda report: _is_reachable(report, joining), "the new node answers")

    asking.raft("add", name, joining.address, "--noinput")
    assert cluster.wait_until_healthy(joining)["voters"] == 4
    sources = re.findall(r"pulling a snapshot at entry \d+ from (\w+)", joining.log())
    assert {cluster[source].build for source in sources} == {leader.build}
    check_replicas(cluster, joining, build)

    cluster.assert_no_failure()
    asking.raft("remove", name, "--noinput")
    joining.stop()
    del cluster.nodes[name]
    assert cluster.wait_until_healthy(asking)["voters"] == 3


def _is_reachable(report, host):
    return any(row["node_id"] == host.node_id and row["reachable"] for row in report["members"])


def back_up_and_verify(cluster, leader):
    """Back up the leader with the other build, and verify that backup and the archive with the leader's build."""
    made = leader.raft("backup", "--storage", "backups", build=cluster.other_than(leader.build))
    verified = leader.raft("backup", "--storage", "backups", "--verify")
    assert verified["ok"]
    assert verified["index"] == made["index"]


def vacuum_follower(cluster, leader):
    """Vacuum a follower that has the other build, from the leader's host."""
    follower = cluster.host_with(cluster.other_than(leader.build))
    nodes = leader.raft("vacuum", follower.node_id, "--noinput")["nodes"]
    assert nodes[follower.node_id]["bytes_before"] > 0
    assert nodes[follower.node_id]["bytes"] > 0
