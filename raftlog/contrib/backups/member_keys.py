"""Finds out whether any member has BACKUP_ENCRYPTION_KEYS, so that a process without them stores nothing.

The keys often come from a service's environment, which a shell or one host's service may lack. The result is kept as a
marker in the data directory, where encryption.py finds it even while the nodes that have the keys are down.
"""

import contextlib
import threading
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any, Final

from raftlog.conf import Settings
from raftlog.contrib.backups.encryption import ENCRYPTED_BACKUPS, key_fingerprints
from raftlog.contrib.backups.errors import KeyUnavailable
from raftlog.contrib.backups.report import PART, backup_status
from raftlog.operations.ask import PEER_TIMEOUT, fetch_status, in_parallel, is_listening
from raftlog.operations.status.report import NodeStatus
from raftlog.operations.status.requests import (
    GetStatus,
)
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.raft.log.markers import mark, unmark
from raftlog.raft.server.component import Component
from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.raft.server.node_request import (
    SendToPeer,
)
from raftlog.raft.server.threads import OnDeath

TIMEOUT: Final = 10.0  # seconds to wait for this host's node

_REPORTING_KEYS: Final = "MemberKeys.status()"  # the job in a node's warning, if that method has failed


class MemberKeys(Component):
    """Maintains the marker ENCRYPTED_BACKUPS. Thread-safe."""

    def __init__(self, settings: Settings, state: ConsensusState, send: SendToPeer, on_death: OnDeath) -> None:
        super().__init__(settings.node_id, on_death)
        self._data_dir = settings.data_dir
        self._fingerprints = key_fingerprints(settings)
        self._state = state
        self._send = send
        self._refreshing = threading.Lock()  # keeps older answers from overruling newer ones

    def start(self) -> None:
        super().start()
        if self._fingerprints:
            mark(self._data_dir, ENCRYPTED_BACKUPS)
        elif not self.peers():
            self.refresh()

    def status(self) -> dict[str, Any]:
        return {"parts": {PART: {"keys": self._fingerprints}}}

    def refresh(self) -> None:
        """Set or remove the marker, according to whether this node or a peer has keys. Raises OSError."""
        with self._refreshing:
            if self._fingerprints:
                _set_marker(self._data_dir)
            else:
                _update_marker(self._data_dir, self.peers(), self._keys_of)

    def _keys_of(self, peer: str) -> list[str]:
        return _keys_in(self._send(peer, GetStatus()))

    def peers(self) -> list[str]:
        """Return the IDs of the other members."""
        with self._state.monitor:
            return [node_id for node_id in self._state.raft.configuration.servers if node_id != self._node_id]


def _keys_in(status: NodeStatus) -> list[str]:
    """Return the fingerprints of the backup keys in a node's status.

    Raises KeyUnavailable if the node could not report its keys, which must not be taken for having none.
    """
    if any(each.fields.get("job") == _REPORTING_KEYS for each in status.warnings):
        raise KeyUnavailable(f"node {status.node_id} cannot report its keys for backups. See `manage.py raft status`")
    return backup_status(status).keys


def _set_marker(data_dir: Path) -> None:
    """Create the marker. Unlike mark(), this raises OSError."""
    with contextlib.suppress(FileExistsError):  # it may be root's, whose times the node cannot update
        (data_dir / ENCRYPTED_BACKUPS).touch(exist_ok=False)


def _update_marker(data_dir: Path, members: Collection[str], keys_of: Callable[[str], list[str]]) -> None:
    """Set the marker if any of these members has keys, and remove it once all say that they have none."""
    answers = in_parallel(keys_of, members, 2 * PEER_TIMEOUT)
    if any(answers.values()):
        _set_marker(data_dir)
    elif len(answers) == len(members):
        unmark(RealFileSystem(), str(data_dir), ENCRYPTED_BACKUPS)


def compare_keys_with_node(settings: Settings) -> None:
    """Update the marker, and check that this host's running node could decrypt the files that this process stores.

    A node without any setting for backups does not maintain the marker itself. Raises KeyUnavailable, NodeUnavailable,
    RequestFailed, OSError.
    """
    if not is_listening(settings):
        return
    status = fetch_status(settings, timeout=TIMEOUT)
    of_node, own = _keys_in(status), key_fingerprints(settings)
    if not of_node:
        peers = {name: each.found_at or each.address for name, each in status.members.items() if name != status.node_id}
        _update_marker(settings.data_dir, peers, lambda peer: _keys_in(fetch_status(settings, peers[peer])))
    if own and of_node and own[0] not in of_node:
        raise KeyUnavailable(
            "nothing is stored, because this host's node lacks the first key in RAFTLOG['BACKUP_ENCRYPTION_KEYS'] of "
            "this process, and so could not decrypt the backup. Give both the same keys"
        )
