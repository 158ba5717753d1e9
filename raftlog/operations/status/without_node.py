"""The status of a cluster with one member and no `raft run`, as in development (node/host_proposer.py).

Nothing listens there, and starting a node only to look at it would add a term and an entry to the log. The data
directory has everything instead, because all entries of a single voter are committed.
"""

from typing import Final

from raftlog.conf import Settings
from raftlog.operations.ask import is_listening
from raftlog.operations.status.report import MemberStatus, NodeStatus
from raftlog.operations.status.sections import ConfigurationStatus
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.log.data_directory import METADATA
from raftlog.raft.log.markers import ALONE, is_marked
lazy from raftlog.operations.recovery import survivors  # the log's files are read only if no node answers

NO_NODE_NEEDED: Final = "No node process runs, and none is needed: each process that writes acts as the node."


def runs_without_node(settings: Settings) -> bool:
    """Return whether this host is the only member, or will be after its first write, and `raft run` is not running."""
    is_new = settings.members.keys() == {settings.node_id} and not (settings.data_dir / METADATA).exists()
    return (is_new or is_marked(settings.data_dir, ALONE)) and not is_listening(settings)


def status_without_node(settings: Settings) -> NodeStatus:
    """Return the part of a leader's status that the data directory has. Raises SurvivorError if that is damaged."""
    here = settings.node_id
    configuration = Configuration("", {here: Server(settings.address)}, (here,))
    status = NodeStatus(node_id=here, role="leader", leader_id=here, configuration_committed=True)
    if (settings.data_dir / METADATA).exists():
        stored = survivors.read_directory(settings.data_dir)
        configuration = stored.configuration if stored.configuration.servers else configuration
        status.current_term, status.log_time = stored.current_term, stored.last_log_time
        status.commit_index = status.last_index = stored.last_index
        status.configuration_index = stored.configuration_index
    status.cluster_id, status.configuration = configuration.cluster_id, ConfigurationStatus.of(configuration)
    status.members = {
        name: MemberStatus(address=each.address, priority=each.priority, voter=True, may_lead=True, clock_error=0.0)
        for name, each in configuration.servers.items()
    }
    return status
