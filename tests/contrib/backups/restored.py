"""The members that a test's backup names, and the start of a host that has been restored from it."""

from raftlog.apply.metadata.position import check_position
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.log.raft_log import load_raft_log
from raftlog.raft.log.storage import open_storage
from tests.apply.log import CLUSTER
from tests.apply.machines import new_machine

MEMBERS = Configuration(CLUSTER, {"x": Server("ws://x", "f" * 32)}, ("x",))


def start(settings):
    """Check the database against the log, and apply the log's other entries. A node does the same when it starts."""
    storage = open_storage(settings.data_dir, node_id="a", cluster="raftlog")
    try:
        log = load_raft_log(storage.log)
        machine = new_machine("default")
        check_position(machine, log, storage.metadata.cluster_id)
        while machine.last_applied < log.last_index:
            machine.apply(storage.log.read(machine.last_applied + 1, log.last_index, 1 << 20))
        applied = machine.position()
        machine.close()
        return log, storage.hard_state.load(), applied
    finally:
        storage.close()
