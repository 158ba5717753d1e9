"""The conditions that a write set meets in every release, beyond the types of its fields (rule: malformed entries)."""

from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Any, Final

import msgspec

from raftlog.apply.metadata.changes import Group
from raftlog.apply.transactions import write_set as steps
from raftlog.apply.transactions.table_schema import TableSchema
from raftlog.apply.transactions.write_set import SKIPPED, CallGroup, Origin, Step, Value, WriteSet
from raftlog.apply.undecodable import DECODE_ERRORS
from raftlog.exceptions.consensus import MalformedEntry
from raftlog.raft.consensus.entries import COMMAND, HEADER_BYTES, KEY
from raftlog.raft.server.ports import APPLIED, FAILED

# The steps that only the other engine makes.
_FOREIGN_STEPS: Final[dict[str, tuple[type, ...]]] = {
    "sqlite": (
        *(steps.Abort, steps.Notifications, steps.Primary),
        *(steps.SearchPath, steps.SequencePositions, steps.UpkeepStatement),
    ),
    "postgresql": (steps.Addition, steps.SequenceSet, steps.Statistics, steps.VirtualWrite),
}
_REQUIRED_FLAGS: Final[dict[type, int]] = {steps.Statement: steps.HAS_STATEMENTS, steps.Replay: steps.HAS_REPLAYS}
_MAX_INTEGER: Final = 2**63 - 1
_RowStep = steps.Inserts | steps.Updates | steps.Deletes

_decode_groups = msgspec.msgpack.Decoder(list[Group]).decode


def check_write_set(write_set: WriteSet, vendor: str) -> None:
    """Raise MalformedEntry if the write set contradicts itself. This reads neither its rows nor its fragments."""
    listed = write_set.steps if isinstance(write_set.steps, list) else []
    _raise_first(_faults(write_set, listed, vendor))


def check_values(write_set: WriteSet, vendor: str, find: Callable[[str], TableSchema | None]) -> None:
    """Raise MalformedEntry if a value does not fit its place. This is slow, so call it once applying has failed."""
    _raise_first(_faults(write_set, write_set.steps, vendor))
    _raise_first(_value_faults(write_set, find))


def _raise_first(faults: Iterator[str]) -> None:
    for fault in faults:
        raise MalformedEntry(f"a transaction entry {fault}. Report this as a bug")


def _faults(write_set: WriteSet, listed: Iterable[Step], vendor: str) -> Iterator[str]:
    if not 0 <= write_set.base <= _MAX_INTEGER:
        yield f"claims to be based on entry {write_set.base}"
    for row in write_set.read_rows:
        if not row or not _is_table(write_set, row[0]):
            yield "has read a row of a table that it does not list"
    yield from _step_faults(write_set, listed, vendor)
    if write_set.fragments is not None and not 0 <= write_set.fragments.parts <= write_set.fragments.size:
        yield "has an impossible number of parts"
    if write_set.origin is not None and (vendor == "sqlite" or not _is_origin(write_set.origin)):
        yield "has an origin that cannot be decoded"
    if write_set.group is not None and not _is_group(write_set.group):
        yield "lists a call twice, or without a header or a status"


def _step_faults(write_set: WriteSet, listed: Iterable[Step], vendor: str) -> Iterator[str]:
    for step in listed:
        if isinstance(step, _RowStep):
            if not _is_table(write_set, step.table):
                yield "changes a table that it does not list"
        elif isinstance(step, _FOREIGN_STEPS[vendor]):
            yield f"has a step {type(step).__name__}, which does not exist on {vendor}"
        elif _REQUIRED_FLAGS.get(type(step), 0) & ~write_set.flags:
            yield f"has a step {type(step).__name__} without its flag"
        elif isinstance(step, steps.Statement) and (step.result is None) != (vendor == "sqlite"):
            yield f"has a statement that was not run on {vendor}"
        elif isinstance(step, steps.Replay) and step.selection and not isinstance(step.parameters, list | tuple):
            yield "has a statement whose parameters have no positions"


def _is_table(write_set: WriteSet, position: Any) -> bool:
    return type(position) is int and 0 <= position < len(write_set.tables)


def _is_origin(origin: Origin) -> bool:
    try:
        _decode_groups(origin.changes)
    except DECODE_ERRORS:
        return False
    return True


def _is_group(group: CallGroup) -> bool:
    """Return whether each call has a header and a status, and is listed once."""
    keys = {call.header[KEY] for call in group.calls}
    return len(keys) == len(group.calls) and all(
        len(call.header) == HEADER_BYTES and call.header[0] == COMMAND and call.status in (APPLIED, FAILED, SKIPPED)
        for call in group.calls
    )


def _value_faults(write_set: WriteSet, find: Callable[[str], TableSchema | None]) -> Iterator[str]:
    if not all(_are_values(row[1:]) for row in write_set.read_rows):
        yield "has read a row whose key is not a value"
    for step in chain(write_set.steps, write_set.altered, write_set.allocated):
        if not _are_values(_values_of(step)):
            yield f"has a {type(step).__name__} with a value that no database stores"
        name = write_set.tables[step.table][0] if isinstance(step, _RowStep) else getattr(step, "table", None)
        table_schema = None if name is None else find(name)
        if table_schema is not None and not _fits(step, table_schema, write_set):
            yield f"has a {type(step).__name__} that does not fit the columns of table {name}"


def _are_values(values: Iterable[Any]) -> bool:
    return all(
        -_MAX_INTEGER - 1 <= value <= _MAX_INTEGER if isinstance(value, int) else isinstance(value, Value)
        for value in values
    )


def _values_of(step: Any) -> Iterator[Any]:
    """Yield what a step passes to the database."""
    match step:
        case steps.Inserts():
            yield from chain(*step.rows)
        case steps.Updates() | steps.Deletes():
            yield from chain(*step.rows, *step.old)
        case steps.Altered():
            yield from chain(*step.rows, *step.constants)
        case steps.Statement():
            yield from _parameter_values(step.parameters)
        case steps.Addition():
            yield from chain(step.parameters, step.added.values(), step.assigned.values())
        case steps.VirtualWrite():
            yield from chain(*map(_parameter_values, step.parameter_sets))
        case steps.Replay():
            yield from _parameter_values(step.parameters)
        case _:
            yield from (value for value in msgspec.structs.astuple(step) if isinstance(value, int))


def _parameter_values(parameters: Any) -> Iterable[Any]:
    if isinstance(parameters, dict):
        return parameters.values()
    return parameters if isinstance(parameters, list) else [parameters]


def _fits(step: Any, table_schema: TableSchema, write_set: WriteSet) -> bool:
    positions, key = range(len(table_schema.columns)), len(table_schema.key)

    def have(width: int, rows: Iterable[Any]) -> bool:
        return all(len(row) == width for row in rows)

    if isinstance(step, _RowStep) and write_set.tables[step.table][1] != table_schema.digest:
        return True  # it was made for another definition of the table
    if not all(position in positions for position in getattr(step, "columns", ())):
        return False
    match step:
        case steps.Inserts():
            has_counter = bool(table_schema.autoincrement) or not write_set.flags & steps.FAST_PATH
            return has_counter and have(len(positions), step.rows)
        case steps.Updates() | steps.Deletes():
            width = key + 1 + len(getattr(step, "columns", ()))
            return have(width, step.rows) and have(len(positions), step.old) and len(step.old) in (0, len(step.rows))
        case steps.Altered():
            width = len(positions) if step.is_whole else key + len(step.columns)
            return have(width, step.rows) and all(position in positions for position, _ in step.constants)
        case steps.Addition():
            return table_schema.positions.keys() >= {*step.added, *step.assigned}
    return True
