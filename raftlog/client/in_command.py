"""Tells whether the calling code is part of a command, which shares its transaction with other calls."""

from contextvars import ContextVar
from typing import Final

from raftlog.exceptions.database import NotReplicable

# commands/running/runner.py sets it in the context of each call. A command's hooks have another context.
in_command: Final = ContextVar("raftlog_in_command", default=False)


def refuse_end_of_transaction() -> None:
    """Raise NotReplicable inside a command, whose changes must commit together with its result."""
    if in_command.get():
        raise NotReplicable(
            "a command cannot end its transaction. Remove COMMIT and ROLLBACK, and raise an exception to roll back"
        )
