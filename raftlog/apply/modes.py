"""The modes in which an apply transaction runs its entries. state_machine.py explains when it uses each."""

import enum


class Mode(enum.Enum):
    """How the entries of one transaction are run."""

    TOGETHER = "together"  # without savepoints
    GUARDED = "guarded"  # each in a savepoint
    SINGLE = "single"  # a single entry, because the commit decides its result


class RetryBatch(Exception):
    """Raised inside an apply transaction to roll it back and retry its entries in `mode`.

    For Mode.SINGLE the earlier entries are committed instead, so the entry that raises it must not have changed
    anything. The same holds for Mode.TOGETHER, which only asks for another transaction.
    """

    def __init__(self, mode: Mode) -> None:
        self.mode = mode
        super().__init__(mode)
