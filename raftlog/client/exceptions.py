"""The errors that raftlog adds to those of a transaction. All are OperationalErrors, so existing code catches them."""

from __future__ import annotations

from django.db import utils
from django.db.utils import IntegrityError, OperationalError

from raftlog import exceptions
from raftlog.state_machine.transactions.certify import ApplyResult, ApplyStatus


class TransactionConflict(exceptions.RaftlogError, OperationalError):
    """Another transaction has changed rows that this one had read or written. Nothing was changed. Run it again."""


class UniqueConflict(TransactionConflict, IntegrityError):
    """A concurrent transaction was first with a key or unique value. Nothing was changed."""


class TransactionOutcomeUnknown(exceptions.OutcomeUnknown, OperationalError):
    """No answer came in time. The transaction may have been committed, or may be later. Ask by `proposal_id`."""


class TransactionNotProposed(exceptions.NotProposed, OperationalError):
    """The transaction did not enter the log: no leader, no node, or too many proposals wait. Nothing was done."""


class WriteLockTimeout(exceptions.RaftlogError, OperationalError):
    """A transaction held the host's write lock for too long. Nothing was changed.

    Do slow work before the first write, or in smaller transactions."""


class TransactionTooLarge(exceptions.PayloadTooLarge, OperationalError):
    """A transaction is larger than MAX_TRANSACTION_BYTES. Nothing was changed. Split it as the text says."""


class NotReplicable(exceptions.RaftlogError, OperationalError):
    """This backend refuses a statement whose effect could differ between nodes. The text names what to do instead."""


class DatabaseReplaced(exceptions.DatabaseReplaced, OperationalError):
    """The database file was deleted, renamed or replaced under this process. Nothing was written to the old one."""


class DatabaseMissing(exceptions.RaftlogError, OperationalError):
    """This host's node has not made the database file yet. The message says what to do."""


def too_large(rows: int, size: int, max_bytes: int, table: str = "") -> TransactionTooLarge:
    fits = max(1, rows * max_bytes // size // 2)
    where = f" so far, the last in {table}" if table else ""
    return TransactionTooLarge(
        f"the transaction changes {rows} rows{where}, {size} bytes, over RAFTLOG['MAX_TRANSACTION_BYTES'] = "
        f"{max_bytes}. Split it into transactions of about {fits} rows (batch_size={fits})."
    )


def retry_error(reason: str) -> TransactionConflict:
    return TransactionConflict(f"{reason}; nothing was changed. Run the transaction again")


def conflict(apply_result: ApplyResult) -> Exception:
    """The exception that a verdict against a transaction becomes at its commit."""
    if apply_result.kind is ApplyStatus.UNIQUE_CONFLICT:
        return UniqueConflict(f"a concurrent transaction was first: {apply_result.reason}. Run the transaction again")
    if apply_result.kind is ApplyStatus.INTEGRITY:
        return IntegrityError(apply_result.reason)
    if apply_result.kind is ApplyStatus.REFUSED:
        name, _, text = apply_result.reason.partition(": ")
        kind: type[Exception] = getattr(utils, name)
        return kind(text)
    return retry_error(apply_result.reason)
