"""Track which commands every voter can apply, so that the leader proposes no others.

This allows rolling upgrades without a host stopping at a command that it does not know. Each node lists its commands
(name and version) in its hello message. The list is valid until that member's next hello, even across a restart of this
node. A voter that has not sent a hello is assumed to run the leader's code, since it receives no entries until then.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgspec

from raftlog.raft.consensus.entries import COMMAND, HEADER_BYTES
from raftlog.raft.consensus.raft import Raft
from raftlog.raft.server.monitor import Monitor

logger = logging.getLogger("raftlog.runtime")

# name -> versions
Commands = Mapping[str, Sequence[int]]

_SHOWN: Final = 10  # the maximum number of commands that the status lists per member


class _Body(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """CommandBody (commands/codec.py), decoded only as far as this file needs it."""

    name: str
    version: int
    arguments: msgspec.Raw
    keyed: msgspec.Raw = msgspec.Raw()


_decoder = msgspec.msgpack.Decoder(_Body)


class KnownCommands:
    """The commands that each node listed in its last hello. The monitor protects all fields.

    Args:
        own: This node's commands.
        remembered: The other nodes' commands, as passed to `remember` before the last restart.
        remember: Called with the other nodes' commands after each change. It runs in the monitor and must not block.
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
        # (name, version) -> why it cannot be proposed, or "" if it can. This cache is valid for `_configuration`.
        # refusal() fills it, and clears it after a membership change. hear() clears it too.
        self._reasons: dict[tuple[str, int], str] = {}
        self._configuration = raft.configuration

    def hear(self, node_id: str, commands: Commands) -> None:
        """Record the commands listed in a member's hello. Monitor: takes it."""
        pairs = _pairs(commands)
        with self._monitor:
            if self._known.get(node_id) == pairs or node_id == self._raft.node_id:
                return
            self._known[node_id] = pairs
            self._reasons = {}
            # Include non-members, because they may join later without sending a different hello.
            self._remember({each: _as_data(known) for each, known in self._known.items() if each != self._raft.node_id})

    def refusal(self, payload: bytes) -> str:
        """Return why a leader must not append `payload`, or "" if it may. Monitor: held."""
        if payload[0] != COMMAND:
            return ""
        try:
            body = _decoder.decode(memoryview(payload)[HEADER_BYTES:])
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            return f"the entry's command cannot be decoded: {error}. Run the same version of raftlog on all hosts"
        if self._configuration is not self._raft.configuration:
            self._configuration = self._raft.configuration
            self._reasons = {}
        command = body.name, body.version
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
        return (
            f"the command {command[0]!r} version {command[1]} is not known to {' and '.join(lacking)}; deploy the "
            "code that defines it there and restart the node, or remove the host if it is permanently gone"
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
