"""Describes log entries in readable form: the rows of a transaction, or each call with its arguments, outcome and rows.

Descriptions are plain data, although database values may have types that JSON lacks; see plain(). An entry that cannot
be decoded is described as such instead of raising an exception. The module keeps no state.
"""

import datetime
import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from raftlog.apply import features
from raftlog.apply.failures import read_failure
from raftlog.apply.metadata.sessions import program_of
from raftlog.apply.transactions.write_set import (
    SKIPPED,
    Abort,
    Actor,
    Addition,
    CallGroup,
    CallRecord,
    Checksum,
    Deletes,
    EndOfCall,
    Fragment,
    Inserts,
    Notifications,
    Primary,
    Replay,
    SequencePositions,
    SequenceSet,
    Statement,
    Statistics,
    Step,
    Updates,
    UpkeepStatement,
    VirtualWrite,
    WriteSet,
    actor_of,
    decode_write_set,
)
from raftlog.commands.failures import decrypt_failure
from raftlog.commands.values import codec, named
from raftlog.commands.values.encryption import ENCRYPTED, KeyMissing, decrypt
from raftlog.exceptions.consensus import InvalidEntry
from raftlog.raft.consensus import entries as kinds
from raftlog.raft.consensus.configuration import Configuration, decode_configuration
from raftlog.raft.consensus.entries import CLIENT_KINDS, HEADER_BYTES, WRITE_SET_KINDS, EntryBatch, client_header
from raftlog.raft.consensus.no_op import stamp_of
from raftlog.raft.server.ports import APPLIED
from raftlog.utils.redaction import OMITTED
from raftlog.utils.times import format_log_time

KIND_NAMES: Final = {
    kinds.NO_OP: "no-op",
    kinds.CONFIGURATION: "configuration",
    kinds.OPEN_SESSION: "session",
    kinds.COMMAND: "command",
    kinds.TRANSACTION: "transaction",
    kinds.SCHEMA: "schema",
    kinds.CHECKSUM: "checksum",
    kinds.FRAGMENT: "fragment",
    kinds.TIME_SET_BACK: "time set back",
    kinds.FEATURE_VERSION: "feature version",
    kinds.PLAIN: "plain",
}
# The outcomes of calls and transactions. Only a database knows the last three (read_log.py).
SUCCEEDED: Final = "succeeded"
FAILED: Final = "failed"  # the command raised an exception
ROLLED_BACK: Final = "rolled_back"  # the command returned a result, but its changes were rolled back
REJECTED: Final = "rejected"  # the entry is committed, but took no effect
PENDING: Final = "pending"  # this host has not applied the entry yet
UNKNOWN: Final = "unknown"  # this host's database cannot tell whether the entry was rejected
SHOWN: Final = 60  # characters of a value in a line
# The words that say what kind of statement this is. Anything after them may be a value.
_KEYWORDS: Final = re.compile(
    r"(\s*(ALTER|ANALYZE|COMMENT|CREATE|DELETE|DOMAIN|DROP|EXTENSION|FUNCTION|GRANT|INDEX|INSERT|MATERIALIZED|OR|POLICY"
    r"|REFRESH|REINDEX|REPLACE|REVOKE|SCHEMA|SEQUENCE|TABLE|TRIGGER|TRUNCATE|TYPE|UNIQUE|UPDATE|VIEW|VIRTUAL)\b)+",
    re.IGNORECASE,
)


class Visibility(NamedTuple):
    """Which of the application's values a description includes (rule: secrets)."""

    # The arguments of commands, as well as actors, idempotency keys, and the names of channels.
    arguments: bool
    statements: bool  # the text of SQL statements
    rows_of: Callable[[str], bool]  # whether the keys and values of this table are included


ALL_VALUES: Final = Visibility(arguments=True, statements=True, rows_of=lambda table: True)
NO_VALUES: Final = Visibility(arguments=False, statements=False, rows_of=lambda table: False)


class Columns(NamedTuple):
    """The names of a table's columns, and the positions of its key."""

    names: Sequence[str]
    key: Sequence[int]
    former: Sequence[str] = ()  # the names of the columns that may have been renamed or removed since


# (table, digest of the table's schema when the entry was written) -> the columns, or None if that schema is unknown.
type ColumnsOf = Callable[[str, bytes], Columns | None]


def describe(batch: EntryBatch, columns_of: ColumnsOf, visible: Visibility) -> Iterator[dict[str, Any]]:
    """Yield each entry as plain data. The entry of a command worker yields one item for each call instead."""
    index = batch.first_index
    for count, term, log_time in batch.runs:
        start = index - batch.first_index
        for payload in batch.payloads[start : start + count]:
            when = describe_position(index, term, log_time)
            for item in describe_entry(index, payload, columns_of, visible):
                yield when | item
            index += 1


def describe_position(index: int, term: int, log_time: int) -> dict[str, Any]:
    return {"index": index, "term": term, "time": format_log_time(log_time)}


def describe_entry(
    index: int, payload: bytes, columns_of: ColumnsOf, visible: Visibility, first_key: int = 0
) -> list[dict[str, Any]]:
    """Describe one entry like describe(), but without its term and log time. Apply has assigned `first_key`, if any."""
    kind = payload[0]
    entry: dict[str, Any] = {"index": index, "kind": KIND_NAMES.get(kind, f"kind {kind}"), "bytes": len(payload)}
    try:
        if kind in CLIENT_KINDS:
            header = client_header(payload)
            entry |= {"session": header.session.hex(), "sequence": header.sequence}
        if kind == kinds.OPEN_SESSION:
            entry["opened_by"] = program_of(payload[HEADER_BYTES:])
        if kind in WRITE_SET_KINDS:
            write_set = decode_write_set(payload[HEADER_BYTES:])
            if first_key:
                _fill_in_keys(write_set, first_key, columns_of)
            if write_set.group is not None and (
                calls := _calls(entry, write_set, write_set.group, columns_of, visible)
            ):
                return calls
            entry |= _actor(write_set.actor, visible) | _write_set(write_set, columns_of, visible)
        elif kind == kinds.CONFIGURATION:
            entry |= _configuration(decode_configuration(payload))
        elif kind == kinds.NO_OP:
            entry |= _own_time(stamp_of(payload).time)
        elif kind == kinds.FEATURE_VERSION:
            entry["feature_version"] = features.decode(payload)
    except (InvalidEntry, msgspec.DecodeError, IndexError, UnicodeDecodeError) as error:
        entry["undecodable"] = f"{type(error).__name__}: {error}"
    return [entry]


def _fill_in_keys(write_set: WriteSet, first_key: int, columns_of: ColumnsOf) -> None:
    """Give the rows of the insert fast path their primary keys, counting from `first_key`.

    The entry lacks them, because these rows get their keys when they are applied (rule: insert fast path).
    """
    for step in write_set.steps:
        if isinstance(step, Inserts) and (columns := columns_of(*write_set.tables[step.table])):
            for key, row in enumerate(step.rows, first_key):
                row[columns.key[0]] = key


def _own_time(time: int) -> dict[str, Any]:
    """Return the fields that date a no-op or a configuration by its own time, or mark it as undated if that is 0.

    The log time of such an entry is only that of the last write before it.
    """
    return {"time": format_log_time(time)} if time else {"is_undated": True}


def time_of(entry: dict[str, Any]) -> datetime.datetime | None:
    """Return a described entry's time, or None if it has none."""
    moment = datetime.datetime.fromisoformat(entry["time"])
    return moment if moment.timestamp() and not entry.get("is_undated") else None


def _configuration(configuration: Configuration) -> dict[str, Any]:
    transfer = {"transfer_to": configuration.transfer_to} if configuration.transfer_to else {}
    return {"members": _members(configuration), **transfer, **_own_time(configuration.changed_at)}


def _members(configuration: Configuration) -> dict[str, Any]:
    return {
        "voters": list(configuration.voters),
        "outgoing": list(configuration.outgoing),
        "learners": list(configuration.learners),
        "temporary_learners": sorted(configuration.temporary_learners),
        "addresses": {node_id: server.address for node_id, server in configuration.all_servers.items()},
    }


def _calls(
    entry: dict[str, Any], write_set: WriteSet, group: CallGroup, columns_of: ColumnsOf, visible: Visibility
) -> list[dict[str, Any]]:
    """Describe the calls that a worker has run.

    The client session and sequence number of each item are its caller's.
    """
    steps_of: dict[int, list[Step]] = {}
    steps: list[Step] = []
    for step in write_set.steps:
        if isinstance(step, EndOfCall):
            steps_of[step.position], steps = steps, []
        else:
            steps.append(step)
    calls = {position: call for position, call in enumerate(group.calls) if call.status != SKIPPED}
    items = []
    for position, call in calls.items():
        header = client_header(call.header)
        item = entry | {
            "kind": "command",
            "call": position,
            "command": call.name,
            "bytes": entry["bytes"] // len(calls),
            "scheduled": call.is_scheduled,
            "will_retry": call.status != APPLIED and bool(read_failure(call.result).retry_at),
            "repeat": call.is_repeat,
        }
        if call.is_sensitive:
            item["sensitive"] = True
        item |= _actor(actor_of(call), visible)
        item |= {"session": header.session.hex(), "sequence": header.sequence}
        item["worker"] = {"session": entry["session"], "sequence": entry["sequence"], "term": group.term}
        own = msgspec.structs.replace(write_set, steps=steps_of.get(position, []))
        if call.status != APPLIED or call.is_rolled_back:
            own.fragments = None
        items.append(item | _arguments(call, visible) | _outcome(call, visible) | _write_set(own, columns_of, visible))
    return items


def _actor(actor: Actor | None, visible: Visibility) -> dict[str, Any]:
    return {"actor": msgspec.structs.asdict(actor) if actor is not None and visible.arguments else None}


def _arguments(call: CallRecord, visible: Visibility) -> dict[str, Any]:
    if not (visible.arguments and call.body):
        return {"arguments": None}
    try:
        body = codec.decode_command(decrypt(call.body))
    except KeyMissing, msgspec.DecodeError:
        return {"arguments": None}
    key = {"idempotency_scope": body.keyed.scope, "idempotency_key": body.keyed.key} if body.keyed else {}
    return {"arguments": named.plain(body.arguments)} | key


def _outcome(call: CallRecord, visible: Visibility) -> dict[str, Any]:
    if call.status != APPLIED:
        failure = read_failure(call.result)
        texts = decrypt_failure(call.result) if visible.arguments else None
        message, traceback = (texts.text, texts.traceback) if texts else (None, None)
        exception = {"exception": failure.name, "message": message, "traceback": traceback}
        # Only an exception that a caller gets because of `raises=` is stored with its state.
        return {"outcome": FAILED, "expected": bool(failure.state)} | exception
    try:
        value = codec.decode(decrypt(call.result)) if visible.arguments else None
    except KeyMissing:
        value = ENCRYPTED
    outcome = ROLLED_BACK if call.is_rolled_back else SUCCEEDED
    return {"outcome": outcome, "result": named.plain(value.value if isinstance(value, codec.TypedResult) else value)}


def _write_set(write_set: WriteSet, columns_of: ColumnsOf, visible: Visibility) -> dict[str, Any]:
    changes: list[dict[str, Any]] = []
    for step in write_set.steps:
        if isinstance(step, Inserts | Updates | Deletes):
            table, digest = write_set.tables[step.table]
            changes += _rows(step, table, columns_of(table, digest), visible.rows_of(table))
        else:
            changes += _other_changes(step, visible)
    if stored := write_set.fragments:
        commit = {"operation": "commit", "stream": stored.stream.hex(), "bytes": stored.size}
        changes += [commit | {"table": name} for name in sorted(dict(write_set.tables))] or [commit]
    return {
        "base": write_set.base,
        "rows": write_set.row_count,
        "tables": sorted({change["table"] for change in changes if "table" in change}),
        "changes": changes,
        "read_tables": write_set.read_tables,
        "read_rows": len(write_set.read_rows),
    }


def _other_changes(step: Step, visible: Visibility) -> Iterator[dict[str, Any]]:
    if isinstance(step, Statement | VirtualWrite | UpkeepStatement):
        yield {"operation": "statement", "sql": step.sql if visible.statements else _kind_of(step.sql)}
    elif isinstance(step, Statistics):
        yield from [{"operation": "statement", "sql": f"ANALYZE {table}"} for table in step.tables]
    elif isinstance(step, Replay):
        sql = step.sql if visible.statements else OMITTED  # on PostgreSQL the SQL contains the parameters
        yield {"operation": "statement", "table": step.table, "sql": sql, "count": step.count}
    elif isinstance(step, Addition):
        where = {step.where.replace(f'"{step.table}".', "").replace('"', ""): step.parameters} if step.where else {}
        values = {f"{column}+": amount for column, amount in step.added.items()} | step.assigned
        change = {"operation": "add", "table": step.table, "count": step.count}
        is_visible = visible.rows_of(step.table)
        yield change | {"key": where if is_visible else None, "values": values if is_visible else None}
    elif isinstance(step, Notifications):
        for channel, count in Counter(channel for channel, _ in step.sent).items():
            yield {"operation": "notify", "channel": channel if visible.arguments else OMITTED, "count": count}
    elif isinstance(step, Fragment):
        yield {"operation": "fragment", "stream": step.stream.hex(), "bytes": len(step.data)}
    else:
        yield from _bookkeeping(step)


def _kind_of(sql: str) -> str:
    """Return only the leading keywords of a statement, for example "CREATE UNIQUE INDEX …"."""
    found = _KEYWORDS.match(sql)
    return f"{found[0].strip()} {OMITTED}" if found else OMITTED


def _bookkeeping(step: Step) -> Iterator[dict[str, Any]]:
    if isinstance(step, SequenceSet):
        yield {"operation": "counter", "table": step.table, "value": step.value}
    elif isinstance(step, SequencePositions):
        yield from [{"operation": "counter", "table": name, "value": last} for name, last, _ in step.positions]
    elif isinstance(step, Primary):
        yield {"operation": "primary", "node_id": step.node_id}
    elif isinstance(step, Abort):
        yield {"operation": "abort", "gid": step.gid}
    elif isinstance(step, Checksum):
        yield {"operation": "checksum", "table": step.table}


def _rows(
    step: Inserts | Updates | Deletes, table: str, columns: Columns | None, is_visible: bool
) -> Iterator[dict[str, Any]]:
    for row in step.rows:
        change: dict[str, Any] = {"operation": type(step).__name__.lower()[:-1], "table": table}
        if is_visible and columns is not None and columns.former:
            change["former_columns"] = list(columns.former)
        if isinstance(step, Inserts):
            values = dict(zip(_names(columns, range(len(row))), row, strict=True))
            change["values"] = values if is_visible else None
        else:
            changed = step.columns if isinstance(step, Updates) else []
            width = len(row) - 1 - len(changed)  # a row holds the key, the old row's hash, then the new values
            key = _names(columns, columns.key) if columns else [f"key {n}" for n in range(width)]
            change["key"] = dict(zip(key, row[:width], strict=False)) if is_visible else None
            if isinstance(step, Updates):
                values = dict(zip(_names(columns, changed), row[width + 1 :], strict=True))
                change["values"] = values if is_visible else None
        yield change


def _names(columns: Columns | None, positions: Sequence[int]) -> list[str]:
    """Return the column names, falling back to zero-based positions if they are unknown."""
    names = columns.names if columns is not None else ()
    return [names[position] if position < len(names) else f"column {position}" for position in positions]


def plain(value: Any) -> Any:
    """Make a value JSON-serializable: bytes become hex digits, and other unsupported types become strings."""
    if isinstance(value, dict):
        return {key if isinstance(key, str) else str(key): plain(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [plain(item) for item in value]
    if isinstance(value, bytes):
        return value.hex()
    return value if value is None or isinstance(value, str | int | float) else str(value)


# One-line summaries


def line_of(entry: dict[str, Any]) -> str:
    """Return one line that says what the entry does, who made it and, if it was rejected, why."""
    notes = ["scheduled"] if entry.get("scheduled") else []
    if entry.get("will_retry"):
        notes.append("to be retried")
    if entry.get("actor") and entry["actor"]["user"]:
        notes.append(f"user {shorten(entry['actor']['user'])}")
    if entry.get("repeat"):
        notes.append("not run again, because its idempotency key had a result")
    if entry.get("outcome") == ROLLED_BACK:
        notes.append("rolled back")
    if entry.get("outcome") == REJECTED:
        notes.append(f"rejected: {entry['reason']}")
    return "".join([*(f"[{note}] " for note in notes), summary_of(entry)])


def summary_of(entry: dict[str, Any]) -> str:
    """Return one line that says what the entry does, without the notes that line_of() adds."""
    if "undecodable" in entry:
        return f"cannot be decoded: {entry['undecodable']}"
    if "command" in entry:
        return _call_line(entry)
    if "changes" in entry:
        return "; ".join(map(change_line, entry["changes"])) or "changes nothing"
    if "feature_version" in entry:
        return f"raised to {entry['feature_version']}"
    if "transfer_to" in entry:
        return f"transfer of leadership to {entry['transfer_to']} requested"
    if "members" in entry:
        members = entry["members"]
        parts = [f"{name} {', '.join(members[name])}" for name in ("voters", "outgoing", "learners") if members[name]]
        if members["temporary_learners"]:
            parts.append(f"temporary learners {', '.join(members['temporary_learners'])}")
        return "; ".join(parts)
    return f"client session {entry['session']} of {entry['opened_by']}" if "opened_by" in entry else ""


def _call_line(call: dict[str, Any]) -> str:
    """Describe a call in one line, such as "shop.buy item_id=3 -> 17; insert shop_order id=17 item_id=3"."""
    given = call["arguments"]
    words = [call["command"], "…" if given is None else _pairs(given)]
    if "exception" in call:
        words.append(f"raised {call['exception']}")
    elif call["result"] is not None:
        words.append(f"-> {shorten(call['result'])}")
    return "; ".join([" ".join(filter(None, words)), *map(change_line, call["changes"])])


def change_line(change: dict[str, Any]) -> str:
    operation = change["operation"]
    if operation == "statement":
        return " ".join(change["sql"].split())
    if "stream" in change:
        what = f"{operation} {change.get('table', '')}".rstrip()
        return f"{what} ({change['bytes']} bytes of stream {change['stream'][:8]})"
    if operation == "counter":
        return f"counter of {change['table']} = {change['value']}"
    if operation in ("primary", "abort"):
        return f"{operation} {change.get('node_id') or change['gid']}"
    if operation == "notify":
        return f"{change['count']} notifications on {change['channel']}"
    if operation == "add" and change["values"]:
        where = "".join(f" where {text} {shorten(values)}" for text, values in change["key"].items())
        return f"add {change['table']} {_pairs(change['values'])}{where}"
    values = ": ".join(_pairs(change[part]) for part in ("key", "values") if change.get(part) is not None)
    return f"{operation} {change['table']} {values}".rstrip()


def _pairs(values: dict[str, Any]) -> str:
    return " ".join(f"{name}={shorten(value)}" for name, value in values.items())


def shorten(value: Any) -> str:
    text = value.hex() if isinstance(value, bytes) else repr(value)
    return text if len(text) <= SHOWN else f"{text[: SHOWN - 1]}…"
