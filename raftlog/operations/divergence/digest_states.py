"""The states of a digest, which a node reports to `raft check-replicas`."""

from typing import Final

HASHING: Final = "hashing"
DONE: Final = "done"
FAILED: Final = "failed"
OUTDATED: Final = "outdated"  # a table was truncated or rewritten after the snapshot
ENDED: Final = "ended"
