"""Tells a conflict from a rejection that the entry has caused by itself (rule: apply results).

Both have the same apply result, which must not change between releases, so the origin makes the distinction.
"""

from raftlog.apply.transactions.results import ApplyResult, ApplyStatus, Refused
from raftlog.apply.transactions.write_set import SOLE_WRITER, Addition, WriteSet
from raftlog.backends.sqlite3.apply.applier import TransactionApplier
from raftlog.backends.sqlite3.apply.certify import others_have_written


def would_recur(applier: TransactionApplier, write_set: WriteSet, apply_result: ApplyResult) -> bool:
    """Return whether an entry was rejected in the very state in which its transaction ran.

    Call this outside a transaction, once this host has applied the entry.
    """
    if apply_result.kind not in (ApplyStatus.CONFLICT, ApplyStatus.UNIQUE_CONFLICT):
        return False
    if write_set.flags & SOLE_WRITER and not write_set.allocated:
        return apply_result.reason != others_have_written(write_set.base)
    applier.versions.forget()
    recent = applier.versions.positions()
    if recent.applied <= write_set.base or max(recent.last_data, recent.last_schema) > write_set.base:
        return False
    try:
        applier.new_entry(recent.applied, write_set).certify()  # its keys may be from a deposed leader
    except Refused:
        return False
    # The retry of an addition captures its rows instead, and so has another entry.
    return not any(isinstance(step, Addition) for step in write_set.steps)
