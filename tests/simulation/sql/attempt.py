"""The record of a transaction: its statements and their answers. serial.py runs it again, alone."""

import enum
from dataclasses import dataclass, field
from math import inf
from typing import Any


class Ending(enum.Enum):
    """The outcome that the application got."""

    OPEN = "open"  # still running, or its process has died
    APPLIED = "applied"
    READ = "read"  # the transaction has changed nothing
    ROLLED_BACK = "rolled back"  # by the application, or by an error in a statement
    CONFLICT = "conflict"
    INTEGRITY = "integrity"
    LOCKED = "locked"
    LOCK_LOST = "lock lost"
    NOT_PROPOSED = "not proposed"  # or a read was not confirmed
    UNKNOWN = "unknown"


@dataclass(slots=True)
class Call:
    """A statement and its result: ("rows", …), ("count", n), ("error", class), or None if it does not matter."""

    sql: str
    parameters: tuple[Any, ...] = ()
    result: Any = None
    # The table in which it inserts a row and returns its auto-increment key, unless that was rolled back.
    inserts_into: str = ""
    began_at: float = 0.0  # see Simulation.moment()

    @property
    def is_query(self) -> bool:
        return self.sql.startswith("SELECT")


@dataclass(slots=True)
class Attempt:
    """One transaction, or (`in_autocommit`) statements outside of one, which may become several entries."""

    who: str
    in_autocommit: bool = False
    foreign_keys_off: bool = False
    calls: list[Call] = field(default_factory=list)
    # The applied index of the state that the transaction saw. -1 if it did not reach its end.
    base: int = -1
    ending: Ending = Ending.OPEN
    error: str = ""
    # The host's applied index when the transaction first had keys allocated by the leader, if it did.
    allocated_at: float = inf
    # When it began, and when the application learned that it was applied. See Simulation.moment().
    began_at: float = 0.0
    acknowledged_at: float = inf
    # The keys of the payloads that were proposed for the transaction.
    entries: list[bytes] = field(default_factory=list)
    # A command, which has no calls.
    command: str = ""
    arguments: dict[str, Any] = field(default_factory=dict)
    # The idempotency key, and the encoded result that the caller got. b"" if there is none.
    key: str = ""
    told: bytes = b""
    # The log time that a worker's calls have seen, if this is the transaction of a group.
    log_time: int = 0

    def text(self) -> str:
        lines = [f"{self.who}, on entry {self.base}, {self.ending.value} {self.error}".rstrip()]
        if self.command:
            lines.append(f"  command {self.command} {self.arguments}")
        lines += [f"  {call.sql} {call.parameters or ''} -> {call.result}" for call in self.calls]
        return "\n".join(lines)
