"""Builds the exception for a transaction that was rejected, before it was proposed or when it was applied."""

from collections.abc import Iterable
from typing import Final

from django.db import utils
from django.db.utils import IntegrityError

from raftlog.apply.transactions.results import ApplyResult, ApplyStatus
from raftlog.exceptions.database import (
    NotReplicable,
    StaleGroup,
    TransactionConflict,
    TransactionOutcomeUnknown,
    TransactionTooLarge,
    UniqueConflict,
)

# PostgreSQL: the only results with which all hosts reject a transaction, so that it has certainly not committed.
REJECTED_EVERYWHERE: Final = (
    ApplyStatus.OLD_EPOCH,
    ApplyStatus.ABORTED,
    ApplyStatus.STALE_GROUP,
    ApplyStatus.FRAGMENTS_EXPIRED,
)


def too_large(size: int, max_bytes: int, tables: Iterable[str]) -> TransactionTooLarge:
    return TransactionTooLarge(
        f"the changes to {', '.join(sorted(set(tables))) or 'the schema'} take {size} bytes, more than "
        f"RAFTLOG['MAX_TRANSACTION_BYTES'] = {max_bytes}; nothing was changed. Raise that setting on this host, if "
        f"each host has three times as much free disk space, or divide the rows among {size // max_bytes + 1} or more "
        "transactions"
    )


def retry_error(reason: str) -> TransactionConflict:
    return TransactionConflict(f"{reason}; nothing was changed. Retry the transaction")


def always_rejected(apply_result: ApplyResult) -> NotReplicable:
    """Return the exception for an entry that was rejected on SQLite although no other transaction had interfered."""
    return NotReplicable(
        f"the transaction's row changes cannot be applied in the order in which SQLite reported them "
        f"({apply_result.reason}); nothing was changed. If a foreign key action or its trigger writes to the parent's "
        "table, make that change in a statement of its own. Otherwise, run `manage.py raft status`"
    )


def rejected_only_here(apply_result: ApplyResult, proposal_id: str = "") -> TransactionOutcomeUnknown:
    """Return the exception for a rejection that is not in REJECTED_EVERYWHERE (PostgreSQL only)."""
    return TransactionOutcomeUnknown(
        f"the primary has probably committed the transaction, but this host could not apply it: {apply_result.reason}. "
        "Don't repeat it; run `manage.py raft status`",
        proposal_id,
    )


def conflict(apply_result: ApplyResult) -> Exception:
    """Return the exception to raise at commit for a transaction that was rejected."""
    if apply_result.kind is ApplyStatus.UNIQUE_CONFLICT:
        return UniqueConflict(f"a concurrent transaction committed first: {apply_result.reason}. Retry the transaction")
    if apply_result.kind is ApplyStatus.INTEGRITY:
        return IntegrityError(apply_result.reason)
    if apply_result.kind is ApplyStatus.REFUSED:
        name, _, text = apply_result.reason.partition(": ")
        kind: type[Exception] = getattr(utils, name)
        return kind(text)
    if apply_result.kind is ApplyStatus.STALE_GROUP:
        return StaleGroup(*retry_error(apply_result.reason).args)
    return retry_error(apply_result.reason)
