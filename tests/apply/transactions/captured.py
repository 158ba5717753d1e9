"""Spells captured changes compactly."""

from raftlog.apply.transactions.write_set import DELETE, INSERT, RowChanges


def as_captured(change):
    """Convert (operation, table, row), and return a step as it is. An UPDATE's row is the old one and the new one."""
    if not isinstance(change, tuple):
        return change
    operation, table, values = change
    if operation == INSERT:
        return RowChanges(operation, table, [], [values])
    if operation == DELETE:
        return RowChanges(operation, table, [values], [])
    width = len(values) // 2
    return RowChanges(operation, table, [values[:width]], [values[width:]])
