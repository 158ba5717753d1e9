"""Three nodes that switch to wss, with certificates on both sides."""

import json

import pytest

from tests.hosts import Host, HostCluster
from tests.torture.writer import Writer

pytestmark = pytest.mark.long("scenarios")


def test_a_running_cluster_is_encrypted_host_by_host_while_a_writer_writes(tmp_path):
    """`raft certificates` on each host, then wss:// in MEMBERS of one after the other. Then a new secret."""
    with HostCluster(3, tmp_path, settings_module="benchmarks.site.settings") as cluster:
        cluster.begin("--run-syncdb")
        members = {node.node_id: node.address.replace("ws://", "wss://") for node in cluster}
        for node in cluster:
            node.manage("raft", "certificates")
        writer = Writer(cluster["c"].client(), pause=0.02)
        writer.start()
        for name in "ab":
            restart_with(cluster, name, members)
        writer.stop()
        restart_with(cluster, "c", members)
        cluster.wait_all_applied(40)
        writer.check(node.database for node in cluster.running)
        assert len(writer.acknowledged) > 20
        cluster.wait_for(
            lambda found: {m["address"] for m in found["a"]["members"].values()} == set(members.values()),
            40,
            "the log has the new addresses",
        )
        report = json.loads(cluster["b"].manage("raft", "status", "--json"))
        assert (report["voters_up"], report["conditions"]) == (3, [])
        assert "Certificates: none expires." in cluster["b"].manage("raft", "status", "--verbosity=2")
        metrics = cluster["b"].manage("raft", "metrics")
        for name in ("host", "authority"):
            # Releases of prometheus_client format the number differently.
            series = f'raftlog_certificate_expiry_timestamp_seconds{{certificate="{name}"}} '
            assert float(metrics.partition(series)[2].split()[0]) == 253_402_300_799
        assert any(row["reaches"] for row in report["members"])
        rotate_secret(cluster, members)


def rotate_secret(cluster, members):
    """After each restart, every node is connected to every other: restart_with() waits for that."""
    files = [node.settings.certificates_directory / "key.pem" for node in cluster]
    before = {file.read_bytes() for file in files}
    old, new = cluster["a"].options["SECRET_KEYS"][0], "the new secret, which is long enough"
    for keys in ([old, new], [new, old], [new]):
        for name in "abc":
            restart_with(cluster, name, members, SECRET_KEYS=keys)
    assert before.isdisjoint(file.read_bytes() for file in files)


def restart_with(cluster, name, members, **options):
    old = cluster[name]
    old.stop()
    old.close()
    new = Host(old.options | {"MEMBERS": members} | options, old.directory, old.command, old.environment)
    cluster.nodes[name] = new
    new.start()
    cluster.wait_for(
        lambda found: all(each and all(m["connected"] for m in each["members"].values()) for each in found.values()),
        60,
        f"{name} is back",
    )
    cluster.wait_all_applied(60)
