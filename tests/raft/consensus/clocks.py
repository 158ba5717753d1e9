"""Clusters whose servers have wall clocks that a test can set."""

from tests.raft.consensus.cluster import ConsensusCluster

SECOND = 1_000_000
HOUR = 3_600 * SECOND
DECADE = 10 * 8_766 * HOUR
EPOCH = 1_700_000_000 * SECOND


def with_clocks(errors, cluster=None):
    """A cluster whose servers' clocks are wrong by these microseconds."""
    cluster = cluster or ConsensusCluster(*errors, formed=True)
    for node_id, error in errors.items():
        set_clock(cluster, node_id, error)
    return cluster


def set_clock(cluster, node_id, error):
    raft = cluster.rafts[node_id]
    raft.set_wall_clock(true_time(cluster) + error, cluster.now)


def true_time(cluster):
    return EPOCH + round(cluster.now * SECOND)
