"""Derives from the settings and the installed code what a node is assembled with (node.py)."""

from django.db import connections

from raftlog.conf import Settings
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.consensus.log import RaftLog
from raftlog.raft.consensus.settings import RaftSettings

STABILIZATION_PERIOD = 10  # election timeouts: see RaftSettings.stabilization_period
COMMIT_DELAY = 0.05  # seconds: see RaftSettings.commit_delay and batch_delay


def raft_settings(settings: Settings) -> RaftSettings:
    return RaftSettings(
        election_timeout=settings.election_timeout,
        heartbeat_interval=settings.heartbeat_interval,
        stabilization_period=STABILIZATION_PERIOD * settings.election_timeout,
        commit_delay=min(COMMIT_DELAY, settings.heartbeat_interval),
        batch_delay=min(COMMIT_DELAY, settings.heartbeat_interval),
        read_lease=settings.leases,
    )


def first_members(settings: Settings) -> Configuration:
    """Return the configuration in which an empty node may take part in the first election (rule: first election)."""
    servers = {node_id: Server(address) for node_id, address in settings.members.items()}
    return Configuration("", servers, tuple(sorted(servers)))


def first_peers(settings: Settings, log: RaftLog) -> list[str]:
    """Return the peers to connect to before a configuration is known.

    A node that waits to be added connects to none.
    """
    if log.configurations or settings.node_id not in settings.members:
        return []
    return [node_id for node_id in settings.members if node_id != settings.node_id]


def vendor_of(settings: Settings) -> str:
    """Return the replicated database's vendor, which must match on all nodes because one cannot read another's rows."""
    return connections[settings.database].vendor
