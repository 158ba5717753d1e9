"""Tells a thread of the leader when its database shows an entry of interest, so that the thread need not poll."""

from collections.abc import Callable
from typing import Final

from raftlog.raft.consensus.raft import Raft
from raftlog.raft.consensus.state import Role

_SLICE_BYTES: Final = 64 << 10


class EntryWatch:
    """Calls `on_match()` for entries above the index `after` whose payload `matches`, and sometimes without one.

    Monitor: held, so neither function may block.
    """

    def __init__(self, matches: Callable[[bytes], bool], on_match: Callable[[], None], after: int = 0) -> None:
        self._matches = matches
        self._on_match = on_match
        self._examined_index = after

    def advance(self, raft: Raft, index: int) -> None:
        """Examine the entries up to `index`, which the database now shows, and call `on_match()` if one may match."""
        examined, self._examined_index = self._examined_index, max(self._examined_index, index)
        while examined < index and raft.role is Role.LEADER:
            batch = raft.log.slice(examined + 1, index, _SLICE_BYTES)  # None if it is not in memory
            if batch is None or any(map(self._matches, batch.payloads)):
                self._on_match()
                return
            examined = batch.last_index
