"""Turns a folder's log into that of a new cluster, which this node begins alone (`raft recover`, `raft restore`).

The log is kept. Its last entry is a configuration in a new term, with this server as the only voter and another cluster
id. Members of the old cluster are refused for that id, so their terms do not matter.

Three steps follow each other, and each is durable before the next. (1) `metadata` gets the new id. A node whose log has
another id than `metadata` does not start. Its error says to repeat the verb, which then uses that id.
(2) The hard state gets the new term, and a vote for this server. (3) The log gets the entry.

It runs on the main thread of a verb.
"""

from __future__ import annotations

import uuid
from contextlib import closing
from typing import Any

from raftlog.conf import Settings
from raftlog.consensus.configuration import Configuration, Server, encode_configuration
from raftlog.consensus.entries import EntryBatch, Run
from raftlog.consensus.state import HardState
from raftlog.runtime import clock
from raftlog.storage import Storage, open_storage


def open_directory(settings: Settings, **if_new: Any) -> closing[Storage]:
    """Take the folder of this host, whose node does not run. See open_storage()."""
    node_id, cluster, size = settings.node_id, settings.cluster, settings.segment_bytes
    return closing(open_storage(settings.data_dir, node_id=node_id, cluster=cluster, segment_bytes=size, **if_new))


def begin_new_cluster(
    storage: Storage, former_id: str, address: str, *, last_term: int, last_log_time: int
) -> Configuration:
    """Append the first configuration of the new cluster, durably. Returns it.

    Args:
        storage: of this node. It is open, and nobody else writes to it.
        former_id: the cluster id in the newest configuration of its log.
        address: of this node, the only member.
        last_term, last_log_time: of the last entry, which the log may no longer hold.

    Raises DiskFull, StorageFailed.
    """
    metadata = storage.metadata
    cluster_id = uuid.uuid4().hex if metadata.cluster_id in ("", former_id) else metadata.cluster_id
    storage.replace_cluster_id(cluster_id)
    term = max(storage.hard_state.load().current_term, last_term) + 1
    storage.hard_state.save(HardState(term, metadata.node_id))
    server = Server(address, metadata.incarnation)
    configuration = Configuration(cluster_id, {metadata.node_id: server}, (metadata.node_id,), recovered_from=former_id)
    log_time = max(last_log_time, clock.wall_microseconds())
    payload = encode_configuration(configuration)
    storage.log.append(EntryBatch(storage.log.last_index + 1, [Run(1, term, log_time)], [payload]))
    storage.log.sync()
    return configuration
