"""Finds out whether any member has BACKUP_ENCRYPTION_KEYS, so that a process without them stores nothing.

The keys often come from a service's environment, which a shell or one host's service may lack. The result is kept as a
marker in the data directory, where encryption.py finds it even while the nodes that have the keys are down.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, Final

from raftlog.conf import Settings
from raftlog.operations.ask import PEER_TIMEOUT, ask, in_parallel, is_listening
from raftlog.operations.backup.encryption import key_fingerprints
from raftlog.operations.backup.errors import KeyUnavailable
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.raft.log.markers import ENCRYPTED_BACKUPS, mark, unmark
from raftlog.raft.server.component import Component, request
from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.raft.server.threads import OnDeath

BACKUP_KEYS: Final = "backup_keys"  # the request for the fingerprints of a node's keys
REFRESH_BACKUP_KEYS: Final = "refresh_backup_keys"  # likewise, but the node first updates its marker
TIMEOUT: Final = 10.0  # seconds to wait for this host's node

AskPeer = Callable[[str, str, dict[str, Any]], Any]  # like Connections.ask()


class MemberKeys(Component):
    """Maintains the marker ENCRYPTED_BACKUPS. Thread-safe."""

    def __init__(self, settings: Settings, state: ConsensusState, ask_peer: AskPeer, on_death: OnDeath) -> None:
        super().__init__(settings.node_id, on_death)
        self._data_dir = settings.data_dir
        self._fingerprints = key_fingerprints(settings)
        self._state = state
        self._ask_peer = ask_peer
        self._refreshing = threading.Lock()  # keeps older answers from overruling newer ones

    def start(self) -> None:
        super().start()
        if self._fingerprints:
            mark(self._data_dir, ENCRYPTED_BACKUPS)
        elif not self._peers():
            self.refresh()

    def status(self) -> dict[str, Any]:
        return {"backup_keys": self._fingerprints}

    def refresh(self) -> None:
        """Set the marker if any member has keys, and remove it once all say that they have none. Raises OSError."""
        with self._refreshing:
            peers = [] if self._fingerprints else self._peers()
            answers = in_parallel(lambda peer: self._ask_peer(peer, BACKUP_KEYS, {}), peers, 2 * PEER_TIMEOUT)
            if self._fingerprints or any(answers.values()):
                (self._data_dir / ENCRYPTED_BACKUPS).touch()  # mark() would ignore a failure
            elif len(answers) == len(peers):
                unmark(RealFileSystem(), str(self._data_dir), ENCRYPTED_BACKUPS)

    @request(BACKUP_KEYS)
    def _answer(self, arguments: object) -> list[str]:
        return self._fingerprints

    @request(REFRESH_BACKUP_KEYS)
    def _refresh_and_answer(self, arguments: object) -> list[str]:
        self.refresh()
        return self._fingerprints

    def _peers(self) -> list[str]:
        with self._state.monitor:
            return [node_id for node_id in self._state.raft.configuration.servers if node_id != self._node_id]


def compare_keys_with_node(settings: Settings) -> None:
    """For other processes: have a running node update its marker, and check that it could decrypt their files.

    Raises KeyUnavailable, NodeUnavailable, RequestFailed.
    """
    if not is_listening(settings):
        return
    of_node, own = ask(settings, REFRESH_BACKUP_KEYS, timeout=TIMEOUT), key_fingerprints(settings)
    if own and of_node and own[0] not in of_node:
        raise KeyUnavailable(
            "nothing is stored, because this host's node lacks the first key in RAFTLOG['BACKUP_ENCRYPTION_KEYS'] of "
            "this process, and so could not decrypt the backup. Give both the same keys"
        )
