"""A state machine without a database, for tests and for benchmarks that measure the log alone.

Every client entry gets the status APPLIED and the result None, and a duplicate gets the index of its first copy. There
are no sessions, and only a limited number of keys is remembered. Nothing is durable, so a restart replays the whole
log.

The loops work directly on byte slices because the log benchmarks spend much of their time here.
"""

from typing import Final

import msgspec

from raftlog.raft.consensus.entries import KEY, OPEN_SESSION, EntryBatch
from raftlog.raft.server.ports import APPLIED, Outcome

# Keys in each of two generations, about 25 MB in total. A node has at most this many waiting proposals.
REMEMBERED_KEYS: Final = 65_536
NONE_RESULT: Final = msgspec.msgpack.encode(None)


class LogOnlyStateMachine:
    """Implements ports.StateMachine in memory. Only the state machine thread changes its fields."""

    max_entries = 1 << 20  # an entry takes less than a microsecond
    collects_batches = True

    def __init__(self) -> None:
        # Index of the last entry applied. Changes: apply(), in the state machine thread.
        self.last_applied = 0
        # key -> index of its first copy. There are two generations, so that the oldest keys are dropped all at once.
        self._recent: dict[bytes, int] = {}
        self._older: dict[bytes, int] = {}

    def apply(self, batch: EntryBatch) -> list[Outcome]:
        """Return the outcomes of the client entries. Raises ValueError unless `batch` starts at last_applied + 1."""
        if batch.first_index != self.last_applied + 1:
            raise ValueError(
                f"a batch begins at entry {batch.first_index}, not at {self.last_applied + 1}: a bug in raftlog"
            )
        recent, older = self._recent, self._older
        first_copy, was_seen = recent.setdefault, older.get
        key_slice, result, status = KEY, NONE_RESULT, APPLIED
        outcomes: list[Outcome] = []
        append = outcomes.append
        for index, payload in enumerate(batch.payloads, batch.first_index):
            if payload[0] >= OPEN_SESSION:
                key = payload[key_slice]
                append(Outcome(key, status, first_copy(key, was_seen(key, index) if older else index), result))
        self.last_applied = batch.last_index
        if len(recent) >= REMEMBERED_KEYS:
            self._older, self._recent = recent, {}
        return outcomes

    def stop(self) -> None:
        """Do nothing, because apply() never waits."""

    def close(self) -> None:
        """Do nothing, because there is no database to close."""
