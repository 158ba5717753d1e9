"""`history()` yields the calls of commands that have taken effect or failed, from the archive and this host's log.

A call in the log has not necessarily happened. The call's entry may be uncommitted or rejected
(rule: rejected entries), the worker may have skipped the call, or the call may have got the recorded result of its
idempotency key. None of those calls is reported.
"""

import contextlib
import datetime
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal

import msgspec
from django.db import connections
from django.utils import timezone

from raftlog.apply.failures import read_failure
from raftlog.apply.metadata.applied import read_applied
from raftlog.apply.metadata.former_clusters import read_former_clusters
from raftlog.apply.metadata.positions import read_positions
from raftlog.apply.metadata.rejections import read_rejections
from raftlog.apply.transactions.write_set import SKIPPED, Actor, CallRecord, actor_of
from raftlog.client import propose
from raftlog.client.reads import linearizable
from raftlog.commands.context import datetime_of
from raftlog.commands.decorator import Command
from raftlog.commands.failures import decode_failure
from raftlog.commands.registry import registry
from raftlog.commands.results import decode_result
from raftlog.commands.values import codec, named
from raftlog.commands.values.encryption import KeyMissing, decrypt
from raftlog.commands.values.secret_values import has_placeholder
from raftlog.conf import current_settings
from raftlog.exceptions import HistoryUnavailable, PermanentError
from raftlog.raft.server.ports import APPLIED
from raftlog.utils import staleness

# The archive needs raftlog's models, and `raftlog` exports history() before the apps are ready.
lazy from raftlog.operations.inspection.logged_calls import logged_calls

_EPOCH: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
_NEWEST: Final = 2**62  # an index beyond every entry

type Since = int | datetime.datetime | Sequence[int] | None
type Position = tuple[int, int]  # the index of an entry, and the number of a call in that entry
type LoggedCall = tuple[Position, int, CallRecord]  # with the entry's log time


@dataclass(frozen=True, kw_only=True, slots=True)
class RecordedCall:
    """One call of a command, as `history()` yields it.

    Attributes:
        index: The index of the call's entry, which calls that have committed together share. After a restore, a
            recovery or an adoption, these indexes are far higher than the log's.
        position: The index and the call's number in that entry. Pass the position as `since` to resume after this call.
        time: The cluster's time when the call's entry was written. It has the same form as `context.now`, and may be a
            little later.
        command: The name of the command.
        actor: Who made the call, or None.
        arguments: The arguments that the caller gave, without defaults. They have their annotated types if the command
            still accepts them. Otherwise an Enum member is its value, and a dataclass or named tuple is a dict.
            A secret is the string `"<not stored>"`, and a dataclass with one is a dict too.
        outcome: `"succeeded"`, `"failed"` if the call raised an exception, or `"rolled_back"` if it returned after
            `set_rollback(True)` or a database error that it caught. Only a call that succeeded has changed anything.
        result: What the function returned, or None if the call failed.
        error: The exception that `propose()` raised for a failed call, or None.
        scheduled: Whether the command ran as a scheduled call.
        retry_at: The time of the next attempt, if this attempt at a scheduled call has failed and the call was
            to be retried. Otherwise None.
    """

    index: int
    position: tuple[int, int]
    time: datetime.datetime
    command: str
    actor: Actor | None
    arguments: dict[str, Any]
    outcome: Literal["succeeded", "failed", "rolled_back"]
    result: Any
    error: Exception | None
    scheduled: bool
    retry_at: datetime.datetime | None


class History(Iterator[RecordedCall]):
    """The iterator that `history()` returns. Use the iterator only in the thread that created it.

    Attributes:
        last_index: The index at which the iterator ends. Once you have processed all calls, save this as the next
            `since`, so that your position stays in the log even if your commands are rare.
    """

    def __init__(self, calls: Iterator[LoggedCall], after: Position, names: frozenset[str], last_index: int) -> None:
        self.last_index = last_index
        self._calls = calls
        self._after = after
        self._names = names
        self._error: BaseException | None = None

    def __next__(self) -> RecordedCall:
        if self._error is not None:  # a generator that has raised looks as if it had reached the end
            raise self._error
        try:
            for position, log_time, call in self._calls:
                if position > self._after and _has_happened(call, self._names):
                    return _recorded(position, log_time, call)
        except BaseException as error:
            self._error = error
            raise
        raise StopIteration


def history(
    since: int | Sequence[int] | datetime.datetime | None = 0, *, commands: Iterable[str | Command[..., Any]] = ()
) -> History:
    """Iterate over the calls of commands in log order, each exactly once.

    ```python
    for call in raftlog.history(since=saved, commands=[buy, refund]):
        ...
        saved = call.position
    ```

    This function works on any host. The iterator reads that host's log, and the archive for entries that the log no
    longer has. The iterator covers every call that had committed when you called `history()`, and then ends.
    After a restore, it also has the earlier calls that are in the archive, but none that the restore undid.

    Args:
        since: Where to start: after the entry with this index, after the call
            with this `position` (a tuple or a list), or at this time. The default is the beginning of the cluster, and
            None is the oldest entry that is still kept. A naive datetime is in the current time zone.
        commands: Report only these commands, given as functions or by name. By default, all are reported.

    Returns:
        An iterator of `RecordedCall`.

    Raises:
        HistoryUnavailable: The entries from `since` on are no longer all kept, or `since` belongs to another history,
            such as the part that a restore has undone. Iterating raises this error too, if entries are missing
            further on.
        PermanentError: The log or the archive cannot be read, for example because it is damaged. Iterating raises
            this error for a call whose secret has been rotated and is not in `RETIRED_SECRET_KEYS`.
        ReadNotConfirmed: This host cannot confirm that its database is up to date.
        InsideTransaction: Called inside `atomic()`. You may open transactions while you iterate.
        TypeError: `since` has another type, or `commands` is a string.
    """
    if isinstance(commands, str):
        raise TypeError(f"commands is the string {commands!r}; pass a list, such as [{commands!r}]")
    names = frozenset(each if isinstance(each, str) else each.name for each in commands)
    if isinstance(since, datetime.datetime) and timezone.is_naive(since):
        since = timezone.make_aware(since)
    after = _position_of(since)
    if (inline := propose.inline_proposer()) is not None:
        return _inline_history(inline.logged_calls(), since, after, names)

    settings = current_settings()
    connection = connections[settings.database]
    with linearizable(), staleness.local_reads():
        positions = read_positions(connection, read_applied(connection).cluster_id)
        index = positions.index_of(after[0])
        if index is None:
            raise HistoryUnavailable(
                f"since is at entry {after[0]}, which a restore, a recovery or an adoption has removed from the "
                "history. Rebuild what you have derived from it"
            )
        rejections = read_rejections(connection, index, _NEWEST, only_calls=True)
        former_clusters = read_former_clusters(connection)
    last_index = positions.of_index(rejections.applied_index)
    if index > rejections.applied_index:
        raise HistoryUnavailable(
            f"since is at entry {after[0]}, but the log ends at {last_index}. If the cluster has been "
            "restored to an earlier time, rebuild what you have derived from the history"
        )
    first_index = index + 1 if isinstance(since, int) else index
    start = since if since is None or isinstance(since, datetime.datetime) else first_index
    calls = logged_calls(
        settings, rejections, former_clusters, positions, start, lambda call: _has_happened(call, names)
    )
    next(calls)  # raises if the start is not kept
    return History(filter(None, calls), after, names, last_index)


def _position_of(since: Since) -> Position:
    """Return the position after which calls are reported."""
    if since is None or isinstance(since, datetime.datetime):
        return 0, 0
    if isinstance(since, int):
        return since, _NEWEST
    if isinstance(since, list | tuple) and [type(each) for each in since] == [int, int]:
        return since[0], since[1]
    raise TypeError(f"since is {since!r}; pass an index, the position of a call, a datetime or None")


def _inline_history(calls: list[LoggedCall], since: Since, after: Position, names: frozenset[str]) -> History:
    last_index = max((index for (index, _), _, _ in calls), default=after[0])
    if isinstance(since, datetime.datetime):
        calls = [(position, log_time, call) for position, log_time, call in calls if _time_of(log_time) >= since]
    return History(iter(calls), after, names, last_index)


def _has_happened(call: CallRecord, names: frozenset[str]) -> bool:
    return call.status != SKIPPED and not call.is_repeat and (not names or call.name in names)


def _time_of(log_time: int) -> datetime.datetime:
    return _EPOCH + datetime.timedelta(microseconds=log_time)


def _recorded(position: Position, log_time: int, call: CallRecord) -> RecordedCall:
    has_returned = call.status == APPLIED
    try:
        body = decrypt(call.body)
        outcome = decrypt(call.result if has_returned else read_failure(call.result).encrypted_texts)
    except KeyMissing as error:
        raise PermanentError(f"the call of {call.name!r} at position {position} {error}") from None
    retry_at = 0 if has_returned else read_failure(call.result).retry_at
    return RecordedCall(
        index=position[0],
        position=position,
        time=datetime_of(log_time),
        command=call.name,
        actor=actor_of(call),
        arguments=_arguments(call, body),
        outcome=_outcome(call),
        result=_result(outcome) if has_returned else None,
        error=None if has_returned else decode_failure(call.result),
        scheduled=call.is_scheduled,
        retry_at=datetime_of(retry_at) if retry_at else None,
    )


def _outcome(call: CallRecord) -> Literal["succeeded", "failed", "rolled_back"]:
    if call.status != APPLIED:
        return "failed"
    return "rolled_back" if call.is_rolled_back else "succeeded"


def _arguments(call: CallRecord, body: bytes) -> dict[str, Any]:
    try:
        arguments = codec.decode_command(body).arguments
    except msgspec.DecodeError:
        if call.status == APPLIED:
            raise
        return {}  # the leader could not decode the call either
    if (command := registry.get(call.name)) is not None:
        with contextlib.suppress(Exception):  # the signature has changed since, or the call has failed for this reason
            omitted = [name for name, value in arguments.items() if has_placeholder(value)]
            return command.arguments.receive(arguments, leave_plain=omitted)
    return dict(named.plain(arguments))


def _result(encoded: bytes) -> Any:
    try:
        return decode_result(encoded)
    except TypeError:  # the command or its annotation has changed since
        return named.plain(codec.decode(encoded).value)
