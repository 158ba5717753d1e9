"""Fast path for an addition in autocommit mode (rule: additions), like the one for an INSERT (fast_insert.py).

The rows are only read, so the statement does not take the host's write lock, for which the node and the other writers
would have to wait. If the result cannot be predicted, or the log refuses the entry, the statement runs as usual.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from raftlog.backends.sqlite3.additions import MAX_ROWS, NOW, NULL, Parsed
from raftlog.backends.sqlite3.fast_insert import Uncertain, may_skip_run, propose_directly, stored
from raftlog.backends.sqlite3.transaction import Transaction
from raftlog.state_machine.transactions.table_schema import quoted
from raftlog.state_machine.transactions.write_set import Addition


def propose_addition(transaction: Transaction, parsed: Parsed, parameters: Sequence[Any]) -> int:
    """Return the number of changed rows, or 0 if the statement must run as usual. Raises like FastInsert.add()."""
    if NOW in parsed.assigned.values() or not may_skip_run(transaction, parameters):
        return 0
    with transaction.internal():
        # Read the index first, so that any schema change that is missed here has a higher index.
        base = transaction.applier.applied_index
        transaction.capture.schema.refresh()
        try:
            step = _predict(transaction, parsed, parameters)
        except Uncertain:
            return 0
    return step.count if propose_directly(transaction, base, (step.table, b""), step) else 0


def _predict(transaction: Transaction, parsed: Parsed, parameters: Sequence[Any]) -> Addition:
    """Raises Uncertain unless this host's rows give integer sums, so that only a constraint can reject the step."""
    if (step := transaction.additions.step_for(parsed, parameters)) is None:
        raise Uncertain
    affinities = transaction.additions.columns(step.table).affinities
    assigned = {
        name: None if position == NULL else stored(parameters[position], affinities[name])
        for name, position in parsed.assigned.items()
    }
    selected = ", ".join(f"+{quoted(name)}" for name in step.added)
    sql = f"SELECT {selected} FROM main.{quoted(step.table)} {step.where and 'WHERE'} {step.where} LIMIT {MAX_ROWS + 1}"
    rows = transaction.cursor.execute(sql, step.parameters).fetchall()
    pairs = (pair for row in rows for pair in zip(row, step.added.values(), strict=True))
    if not 0 < len(rows) <= MAX_ROWS or not all(type(old) is int and abs(old + by) < 2**63 for old, by in pairs):
        raise Uncertain
    return replace(step, count=len(rows), assigned=assigned)
