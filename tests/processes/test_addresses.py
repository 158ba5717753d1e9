"""Real nodes whose addresses change in their own settings only: the cluster finds them, and the log learns it."""

import pytest

from raftlog.testing.processes import free_ports
from tests.hosts import Host, HostCluster

pytestmark = pytest.mark.long("scenarios")

TIMEOUT = 30


def restart_at(cluster, moved, *, knows=()):
    """Stop the nodes of `moved` (node id -> new address), and start them with settings that say so.

    Each knows its own new address, and those of `knows`; for the others its MEMBERS has what it had.
    """
    for node_id in moved:
        assert cluster[node_id].stop() == 0
    for node_id, address in moved.items():
        old = cluster[node_id]
        members = old.options["MEMBERS"] | {each: moved[each] for each in knows} | {node_id: address}
        if len(set(members.values())) < len(members):  # a host that takes the address of another one
            members = {node_id: address}
        changed = {**old.options, "ADDRESS": address, "MEMBERS": members}
        cluster.nodes[node_id] = Host(changed, old.directory, old.command, old.environment)
        cluster[node_id].start()


def wait_for_addresses(cluster, addresses, *, stopped=()):
    """Wait until each node that is not in `stopped` has these addresses in its log, and hears a leader."""

    def are_known(statuses):
        return all(
            status
            and status["leader_id"]
            and status["commit_index"] >= status["configuration_index"]
            and {node_id: status["members"][node_id]["address"] for node_id in addresses} == addresses
            for observer, status in statuses.items()
            if observer not in stopped
        )

    return cluster.wait_for(are_known, TIMEOUT, f"the log has {addresses}")


def test_the_cluster_follows_nodes_to_new_addresses(tmp_path):
    with HostCluster(3, tmp_path, settings_module="benchmarks.log_only.settings") as cluster:
        cluster.start()
        cluster.wait_for_leader(TIMEOUT)
        addresses = {node.node_id: node.address for node in cluster}

        # One comes back elsewhere, while the others run on.
        addresses["c"] = f"ws://127.0.0.1:{free_ports(1)[0]}"
        restart_at(cluster, {"c": addresses["c"]})
        wait_for_addresses(cluster, addresses)

        # Two have changed places: neither is taken for the other.
        addresses |= {"b": addresses["c"], "c": addresses["b"]}
        restart_at(cluster, {"b": addresses["b"], "c": addresses["c"]})
        wait_for_addresses(cluster, addresses)

        # All come back elsewhere at once, as containers do.
        addresses = {node_id: f"ws://127.0.0.1:{port}" for node_id, port in zip("abc", free_ports(3), strict=True)}
        restart_at(cluster, addresses, knows="abc")
        wait_for_addresses(cluster, addresses)


def test_a_leader_that_has_moved_finds_another_member_that_has_moved(tmp_path):
    with HostCluster(3, tmp_path, settings_module="benchmarks.log_only.settings") as cluster:
        cluster.start()
        cluster.wait_all_applied(TIMEOUT)
        moved = {node_id: f"ws://127.0.0.1:{port}" for node_id, port in zip("bc", free_ports(2), strict=True)}

        # b is down while c moves, so each of them knows only the other's old address.
        assert cluster["b"].stop() == 0
        restart_at(cluster, {"c": moved["c"]})
        wait_for_addresses(cluster, {"c": moved["c"]}, stopped=["b"])
        if cluster.wait_for_leader(TIMEOUT) != "c":
            cluster["a"].manage("raft", "transfer", "c")
        restart_at(cluster, {"b": moved["b"]})
        wait_for_addresses(cluster, moved)
