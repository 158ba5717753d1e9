"""The commands that every voter can apply. A leader proposes no other ones.

So hosts can be upgraded one by one, and none of them stops at a command that it does not know. Each node says in its
hello which commands (name, version) its code has. That counts until the member's next hello, even if this node restarts
meanwhile. A voter without a hello is taken to have the leader's own code: it gets no entries before its first hello.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgspec

from raftlog.consensus.entries import COMMAND, HEADER_BYTES
from raftlog.consensus.raft import Raft
from raftlog.runtime.monitor import Monitor

logger = logging.getLogger("raftlog.runtime")

# name -> versions
Commands = Mapping[str, Sequence[int]]

_SHOWN: Final = 10  # commands that the status names for one member

# A node names this beside its commands if its code heeds the idempotency keys of commands.
IDEMPOTENCY_KEYS: Final = ("raftlog.idempotency_keys", 1)


class _Body(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """state_machine.codec.CommandBody, decoded only as far as this file needs it."""

    name: str
    version: int
    arguments: msgspec.Raw
    keyed: msgspec.Raw = msgspec.Raw()


_decoder = msgspec.msgpack.Decoder(_Body)


class Abilities:
    """The commands that each node has named in its last hello. The monitor protects all fields.

    Args:
        own: the commands of this node's code.
        remembered: the commands of other nodes, as `remember` got them before the last restart.
        remember: gets the commands of all other nodes after each change. It runs in the monitor, so it must not block.
    """

    def __init__(
        self,
        raft: Raft,
        monitor: Monitor,
        own: Commands,
        remembered: Mapping[str, Commands],
        remember: Callable[[dict[str, dict[str, list[int]]]], None] = lambda members: None,
    ) -> None:
        self._raft = raft
        self._monitor = monitor
        self._remember = remember
        # Member -> (name, version) of its commands. Changes: hear(). A member without a hello is missing.
        self._known = {node_id: _pairs(commands) for node_id, commands in remembered.items()}
        self._known[raft.node_id] = _pairs(own)
        # (name, version) -> why it is not proposed. "": it is. This caches answers for `_configuration`.
        # _reason() fills it. hear() empties it, and so does refusal() when the members have changed.
        self._reasons: dict[tuple[str, int], str] = {}
        self._configuration = raft.configuration

    def hear(self, node_id: str, commands: Commands) -> None:
        """A member's hello names its commands. Monitor: takes it."""
        pairs = _pairs(commands)
        with self._monitor:
            if self._known.get(node_id) == pairs or node_id == self._raft.node_id:
                return
            self._known[node_id] = pairs
            self._reasons = {}
            # A node that is no member counts too: it may become one, and its later hellos bring no change.
            self._remember({each: _as_data(known) for each, known in self._known.items() if each != self._raft.node_id})

    def refusal(self, payload: bytes) -> str:
        """Why a leader must not append `payload`. "": it may. Monitor: held."""
        if payload[0] != COMMAND:
            return ""
        try:
            body = _decoder.decode(memoryview(payload)[HEADER_BYTES:])
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            return f"the entry holds no command that can be decoded: {error}. Run the same raftlog on all hosts"
        if self._configuration is not self._raft.configuration:
            self._configuration = self._raft.configuration
            self._reasons = {}
        reason = self._reason((body.name, body.version))
        return reason or (self._reason(IDEMPOTENCY_KEYS) if bytes(body.keyed) else "")

    def _reason(self, command: tuple[str, int]) -> str:
        reason = self._reasons.get(command)
        if reason is None:
            reason = self._reasons[command] = self._find_reason(command)
        return reason

    def _find_reason(self, command: tuple[str, int]) -> str:
        own = self._raft.node_id
        lacking = [voter for voter in sorted(self._raft.configuration.all_voters) if not self._has(voter, command)]
        if not lacking and command not in self._known[own]:
            lacking = [own]
        if not lacking:
            return ""
        if command == IDEMPOTENCY_KEYS:
            what = "idempotency keys of commands are"
        else:
            what = f"the command {command[0]!r} version {command[1]} is"
        return (
            f"{what} not known to {' and '.join(lacking)}; install the "
            "code that has it there and restart the node, or remove a host that is gone for good"
        )

    def _has(self, node_id: str, command: tuple[str, int]) -> bool:
        known = self._known.get(node_id)
        return known is None or command in known

    def lacking(self, node_id: str) -> list[str]:
        """The first few commands of this node that a member's last hello lacks. Monitor: held."""
        known = self._known.get(node_id)
        if known is None:
            return []
        missing = sorted(self._known[self._raft.node_id] - known)
        shown = [f"{name} version {version}" for name, version in missing[:_SHOWN]]
        return [*shown, "…"] if len(missing) > _SHOWN else shown


def _pairs(commands: Commands) -> frozenset[tuple[str, int]]:
    return frozenset((name, version) for name, versions in commands.items() for version in versions)


def _as_data(pairs: frozenset[tuple[str, int]]) -> dict[str, list[int]]:
    commands: dict[str, list[int]] = {}
    for name, version in sorted(pairs):
        commands.setdefault(name, []).append(version)
    return commands
