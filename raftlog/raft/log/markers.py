"""Empty files through which this host's processes share a few facts, because opening the log is slow.

Unless noted, only the process that has locked the data directory changes them, and a missing marker is safe.
"""

import contextlib
import os
from pathlib import Path
from typing import Final

from raftlog.raft.log.filesystem import FileSystem

# The node is the only member, so no other host can commit and reads need no confirmation (rule: fresh reads).
ALONE: Final = "alone"
# The cluster has other voters, so only `raft run` can be the node.
SEVERAL_VOTERS: Final = "several_voters"
# The node has created its cluster under settings that named no other member, and has been the only voter since. This
# marker is synced, because the readiness probe relies on it.
CREATED_ALONE: Final = "created_alone"
# The host is out of service. `raft drain` creates and removes this marker.
DRAINED: Final = "drained"
# Each HTTP request on this host holds a shared lock on this file (client/in_flight.py).
REQUESTS: Final = "requests"
# So does each delay_shutdown() block on this one (client/open_work.py).
OPEN_WORK: Final = "open_work"
# And each transaction on the first of these, which the node may rename to the second (node/releases/work.py).
TRANSACTIONS: Final = "transactions"
EARLIER_TRANSACTIONS: Final = "earlier_transactions"
# New transactions and calls wait until this file's modification time (client/holds.py).
HOLD: Final = "hold"
# Each web process describes its release in this file, which is therefore not empty (client/loaded_release.py).
WEB_RELEASE: Final = "web_release"
# The node has been waiting to stop for a while, so the web servers end their streams of server-sent events.
STOPPING: Final = "stopping"
# `raft drain` creates these two while it waits. The first tells the web servers to end streams of server-sent events,
# and they list their requests in the second (client/open_requests.py).
END_STREAMS: Final = "end_streams"
OPEN_REQUESTS: Final = "open_requests"


def is_marked(directory: Path, marker: str) -> bool:
    return os.access(f"{directory}/{marker}", os.F_OK)


def mark(directory: Path, marker: str) -> None:
    """Create a marker if possible, without syncing."""
    with contextlib.suppress(OSError):
        (directory / marker).touch()


def unmark(filesystem: FileSystem, directory: str, marker: str) -> None:
    """Remove a marker durably, if it exists. Raises OSError."""
    if filesystem.exists(path := f"{directory}/{marker}"):
        filesystem.remove(path)
        filesystem.sync_directory(directory)
