"""The port between raftlog and a database backend: all that raftlog asks of one beyond Django's own interface.

TransactionPort and BackendPort are the implementation for Django's own engines, which capture nothing.
The backends in `raftlog.backends` override what they can do. `port_of(connection)` gives any connection's port.

This module has no models, since backends are imported before Django's apps are loaded.
"""

from __future__ import annotations

import contextlib
import enum
from contextlib import AbstractContextManager
from typing import Any, Final

from raftlog.exceptions import ApplyStopped
from raftlog.state_machine.metadata.changes import Group
from raftlog.state_machine.transactions.certify import ApplyResult, Unexplained


class Mode(enum.Enum):
    """How the entries of one transaction are run."""

    TOGETHER = "together"  # without savepoints
    GUARDED = "guarded"  # each in a savepoint
    ALONE = "alone"  # one entry only, since its commit is its verdict


class RetryBatch(Exception):
    """Raised inside a transaction of apply. Its changes are rolled back, and its entries are run again in `mode`.

    For Mode.ALONE the earlier entries are committed instead. So the entry that raises it must have left no change.
    """

    def __init__(self, mode: Mode) -> None:
        self.mode = mode
        super().__init__(mode)


class TransactionPort:
    """Applies transactions to one connection, and captures the changes of commands. See BackendPort.apply_port().

    Called by the thread of the connection, inside a transaction of apply.
    """

    def waits_for(self) -> str:
        """Which program keeps this connection from applying, in words; "" if none does. Any thread."""
        return ""

    def short_transaction(self) -> AbstractContextManager[Any] | None:
        """A transaction for entries that run no code of the project and change no schema; None: the engine has none.

        It gives a cursor for raftlog's own tables, which takes Django's placeholders.
        """
        return None

    def foreign_keys_for(self, body: bytes) -> AbstractContextManager[None]:
        """Around the transaction of an entry that is alone: the engine's own foreign keys as the entry needs them."""
        return contextlib.nullcontext()

    def apply(self, index: int, body: bytes, mode: Mode) -> ApplyResult:
        """Apply a transaction or schema entry. Raises RetryBatch, InvalidEntry, ApplyStopped, the driver's errors."""
        raise ApplyStopped(
            f"entry {index} is a transaction, which this database cannot apply: set its ENGINE to "
            "raftlog.backends.sqlite3 or raftlog.backends.postgresql"
        )

    def record(self, index: int) -> None:
        """The rows changed since the last call were changed by the command at `index`."""

    def close_versions(self, index: int) -> bytes | None:
        """Entry `index` was the last of the transaction. Returns the marks for the books' row; None: there are none."""
        return None

    def void_reserved_keys(self, index: int) -> None:
        """Entry `index` begins another cluster: no process may use keys that it reserved before."""

    def take_effects(self) -> tuple[bytes, list[Group]]:
        """The last entry's running_hash.encode_differences(), and its changes for the feed. Empty at a second call."""
        return b"", []

    def unexplained(self) -> Unexplained | None:
        """Why the last entry was refused, where no entry since its base explains that. None: an entry does.

        Then this database, or that on which the transaction ran, is not what the log made it.
        """
        return None

    def was_changed_elsewhere(self) -> bool:
        """Whether another connection has committed since the last call. The first call may return True."""
        return False


class BackendPort:
    """One thread's connection to a database."""

    # Whether the backend captures transactions and sends them through the log.
    captures = False

    def applying(self) -> AbstractContextManager[Any]:
        """Inside, the connection applies the log: its writes are committed on this host."""
        return contextlib.nullcontext()

    def apply_port(self) -> TransactionPort:
        """As applying(), for as long as this connection is open: the state-machine thread uses it."""
        return TransactionPort()

    def begin_filling(self) -> None:
        """The node is about to open its database. Applications may not open a new file before end_filling()."""

    def end_filling(self) -> None:
        """Applications may open the database."""

    def host_write_lock(self) -> AbstractContextManager[None]:
        """Inside, no other connection on this host writes. This connection must be closed."""
        return contextlib.nullcontext()

    def unblocking(self, raw: Any) -> AbstractContextManager[None]:
        """Inside, transactions of applications that block the driver's connection `raw` are cancelled."""
        return contextlib.nullcontext()

    def table_reader(self) -> Any:
        """A fingerprints.differences.TableReader on a connection of its own; None: this backend has none."""
        return None

    def fetch_open_results(self) -> None:
        """Fetch the rest of every open result, so that the next query reads the newest state."""


DJANGOS_OWN: Final = BackendPort()


def port_of(connection: object) -> BackendPort:
    """The port of `connections[alias]`."""
    return connection if isinstance(connection, BackendPort) else DJANGOS_OWN
