"""Turns an existing log into that of a new single-node cluster (`raft recover`, `raft restore`).

The log is kept, and a configuration entry is appended in a new term, with a new cluster ID and this node as the only
voter. Members of the old cluster are rejected because of that ID, so their terms do not matter.

There are three steps, each durable before the next:

1. `metadata` gets the new ID. A node refuses to start if its log has a different ID, and tells the user to repeat the
   subcommand, which then reuses the new ID.
2. The hard state gets the new term and a vote for this node.
3. The entry is appended to the log.

This code runs on a subcommand's main thread.
"""

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any

from raftlog.client.own_database import record_own_database
from raftlog.conf import Settings
from raftlog.operations.recovery.cluster_ids import is_drill, new_cluster_id
from raftlog.raft.consensus.configuration import Configuration, Server, encode_configuration
from raftlog.raft.consensus.entries import EntryBatch, Run
from raftlog.raft.consensus.state import HardState
from raftlog.raft.log.markers import SEVERAL_VOTERS, unmark
from raftlog.raft.log.storage import Storage, open_storage
from raftlog.utils import clock


@contextmanager
def open_directory(settings: Settings, **if_new: Any) -> Iterator[Storage]:
    """Open and lock this host's data directory, and record its database. The node must be stopped.

    The caller has refused a copy (copies.py). See open_storage() for the arguments.
    """
    node_id, cluster, size = settings.node_id, settings.cluster, settings.segment_bytes
    storage = open_storage(settings.data_dir, node_id=node_id, cluster=cluster, segment_bytes=size, **if_new)
    with closing(storage):
        record_own_database(settings)
        yield storage


def begin_new_cluster(
    storage: Storage,
    former_id: str,
    address: str,
    *,
    last_term: int,
    last_log_time: int,
    shared_index: int,
    first_entries: Sequence[bytes] = (),
) -> Configuration:
    """Durably append the new cluster's first configuration, and return it.

    Args:
        storage: this node's open storage, which must have no other writer.
        former_id: the cluster ID in the newest configuration of its log.
        address: the address of this node, the only member.
        last_term, last_log_time: those of the last entry, which may no longer be in the log.
        shared_index: the last entry of the log that the former cluster is known to have committed.
        first_entries: payloads that follow the configuration in the same write, so that no crash separates them.

    Raises DiskFull, StorageFailed.
    """
    metadata = storage.metadata
    cluster_id = metadata.cluster_id
    if cluster_id in ("", former_id):
        cluster_id = new_cluster_id(drill=is_drill(former_id))
    unmark(storage.filesystem, storage.directory, SEVERAL_VOTERS)
    storage.replace_cluster_id(cluster_id)
    term = max(storage.hard_state.load().current_term, last_term) + 1
    storage.hard_state.save(HardState(term, metadata.node_id))
    server = Server(address, metadata.incarnation)
    log_time = max(last_log_time, clock.wall_microseconds())
    configuration = Configuration(
        cluster_id,
        {metadata.node_id: server},
        (metadata.node_id,),
        recovered_from=former_id,
        shared_index=shared_index,
        changed_at=log_time,
    )
    payloads = [encode_configuration(configuration), *first_entries]
    storage.log.append(EntryBatch(storage.log.last_index + 1, [Run(len(payloads), term, log_time)], payloads))
    storage.log.sync()
    return configuration
