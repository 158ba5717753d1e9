"""What the server must know about the state machine's payloads, which it does not decode itself."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from raftlog.raft.consensus.entries import client_header
from raftlog.raft.server.table_marks import EVERYTHING


@dataclass(frozen=True, slots=True)
class EntryRules:
    """The functions through which the server examines a payload.

    The defaults suit a state machine without a database. The functions are thread-safe and do not block.
    """

    # Raises InvalidEntry for a payload that must not be appended.
    check_entry: Callable[[bytes], object] = client_header
    # Returns the marks of a TRANSACTION entry (table_marks.py).
    marks_of_transaction: Callable[[bytes], int] = lambda payload: EVERYTHING
    # Whether somebody may wait for a payload without telling the node. None if nobody ever does.
    is_urgent: Callable[[bytes], bool] | None = None
    # Whether the caller of a payload needs only the primary to apply the entry.
    needs_only_primary: Callable[[bytes], bool] = lambda payload: False
    # Whether the command with this name is one of raftlog's own, which go ahead of the project's (lanes.py).
    is_system_command: Callable[[str], bool] = lambda name: False
    # Whether committed proposals outlive their deadlines.
    keeps_committed: bool = False


DEFAULT_RULES: Final = EntryRules()
