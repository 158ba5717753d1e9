"""`raftlog.idempotent` runs a transaction once for each key: `with raftlog.idempotent("key")`, or as a decorator.

The transaction also writes a row for its key. So both enter the log, or neither does. If two transactions have the
same key, certification refuses the second one. The second one then finds the row of the first.

Each `with` has its own object, which belongs to the thread that enters it.
"""

from __future__ import annotations

import functools
import inspect
import logging
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from types import TracebackType
from typing import Any, Final, ParamSpec, TypeVar

from asgiref.sync import iscoroutinefunction
from django.db import DatabaseError, IntegrityError, connections, transaction

from raftlog.client import effects, propose
from raftlog.client.exceptions import TransactionConflict, UniqueConflict
from raftlog.client.retry import retry_on_conflict
from raftlog.exceptions import InsideTransaction, InvalidArguments, ProposalError
from raftlog.runtime import clock
from raftlog.state_machine.commands import codec, idempotency
from raftlog.state_machine.commands.call import MAX_RESULT_BYTES
from raftlog.state_machine.commands.context import is_applying
from raftlog.state_machine.commands.idempotency_key import IdempotencyName
from raftlog.state_machine.metadata.tables import AppliedIndex, IdempotencyKey, has_tables
from raftlog.state_machine.questions import is_inside_transaction

logger = logging.getLogger("raftlog.backends")

Parameters = ParamSpec("Parameters")
Result = TypeVar("Result")

_NOT_GIVEN: Final = object()  # the default of `asked`, since None is a possible value


class Request:
    """One request under one key, inside `with raftlog.idempotent(…)`. For one thread."""

    def __init__(self, name: IdempotencyName, asked: Any, alias: str) -> None:
        self.key = name.key
        self.scope = name.scope
        # The key was used before, and `result` was recorded then. All changes inside are rolled back. Changes: _find().
        self.is_repeat = False
        # The body sets it, to any value that can be a command's argument. A repeat gets the recorded one.
        self.result: Any = None
        self._alias = alias
        self._keyed = name.asking("transaction", asked)
        self._is_discarded = False  # Changes: discard()
        # _find() sets `_log_time`, and `_before`: the key's row, or None.
        # `_recorded` is the encoded result. _find() sets it for a repeat, and _close() for a first run.

    def discard(self) -> None:
        """Roll back all changes inside, and record nothing. The key stays free."""
        self._is_discarded = True

    # Called by idempotent, inside the transaction

    def _find(self) -> bool:
        """Look for the key's row. Returns whether this is a repeat. Raises IdempotencyKeyReused."""
        self._log_time = log_time(self._alias)
        self._before = idempotency.find(self._alias, self._keyed, self._log_time)
        if self._before is not None and not self._before.has_expired:
            self.is_repeat = True
            self._recorded = self._before.result
        return self.is_repeat

    def _close(self) -> None:
        """Record, or roll back. Raises InvalidArguments for a result that cannot be recorded, UniqueConflict."""
        if self.is_repeat or self._is_discarded:
            transaction.set_rollback(True, using=self._alias)
            return
        self._recorded = codec.encode(self.result)
        if len(self._recorded) > MAX_RESULT_BYTES:
            raise InvalidArguments(
                f"the result under the idempotency key {self.key!r} takes {len(self._recorded)} bytes, the limit is "
                f"{MAX_RESULT_BYTES}. Record a primary key instead"
            )
        try:
            idempotency.record(
                self._alias, self._keyed, self._before, index=0, log_time=self._log_time, result=self._recorded
            )
        except TransactionConflict:
            raise
        except IntegrityError as error:
            effects.note_conflict()
            raise UniqueConflict(
                f"the idempotency key {self.key!r} is used by another transaction now. Run this one again"
            ) from error

    def _settle(self) -> None:
        """Set `result` to the recorded one. The first run gets it, too, so that a repeat gives the same."""
        if not self._is_discarded or self.is_repeat:
            self.result = codec.decode(self._recorded)


class idempotent:
    """Do something once for each key, in a transaction.

        with raftlog.idempotent("order-4711", asked={"item": 3}) as request:
            if not request.is_repeat:
                order = Order.objects.create(item_id=3)
                request.result = order.pk
        return request.result

    This is an atomic() block, or part of the one around it. A repeat changes nothing: its writes are rolled back, even
    if the body does not look at `is_repeat`. An exception rolls back and records nothing.

    If another transaction with the same key is first, this one ends as a repeat. Inside an outer atomic() it raises
    TransactionConflict instead, so that the whole transaction is run again.

    As a decorator, `key` may be a function of the arguments. A repeat does not call the function. After a conflict it
    is called again, as by retry_on_conflict. Its return value is the result.

        @raftlog.idempotent(lambda order_number, item: order_number)
        def buy(order_number, item): …

    Args:
        key: 1 to 200 printable characters.
        scope: up to 200 characters. The same key in another scope is another key.
        asked: describes the request, as any value that can be a command's argument. The same key with another value is
            refused. For a decorator the default is the function's name and arguments.

    Raises:
        IdempotencyKeyReused: the key was used with another `asked`, or for a command.
        InvalidArguments: a key, `asked` or result that is too long, or cannot be encoded.
        InsideTransaction: called by a command, whose caller can give it a key.
        TransactionConflict, and what else a transaction raises.
    """

    def __init__(
        self, key: str | Callable[..., str], *, scope: str | Callable[..., str] = "", asked: Any = _NOT_GIVEN
    ) -> None:
        self._key = key
        self._scope = scope
        self._asked = asked
        # The transaction of a `with` statement. None until it is entered.
        self._block: AbstractContextManager[Request] | None = None

    def __enter__(self) -> Request:
        if callable(self._key) or callable(self._scope):
            raise TypeError("idempotent(): only the decorator takes a function as key or scope. Give a str")
        if self._block is not None:
            raise TypeError(
                "idempotent(): an earlier `with` has used this object. Each `with` needs an idempotent() of its own"
            )
        asked = None if self._asked is _NOT_GIVEN else self._asked
        self._block = once(IdempotencyName(self._scope, self._key), asked, propose.limits().alias)
        return self._block.__enter__()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool | None:
        assert self._block is not None
        return self._block.__exit__(kind, error, traceback)

    def __call__(self, function: Callable[Parameters, Result]) -> Callable[Parameters, Result]:
        """As a decorator. Raises TypeError."""
        if iscoroutinefunction(function):
            raise TypeError(
                f"{getattr(function, '__qualname__', function)} is a coroutine function. Put its writes into a "
                "synchronous function, decorate that, and await sync_to_async(it)(…)"
            )

        signature = inspect.signature(function)

        def run(*args: Parameters.args, **kwargs: Parameters.kwargs) -> Result:
            key = self._key(*args, **kwargs) if callable(self._key) else self._key
            scope = self._scope(*args, **kwargs) if callable(self._scope) else self._scope
            if callable(self._asked):
                asked = self._asked(*args, **kwargs)
            elif self._asked is _NOT_GIVEN:
                given = signature.bind(*args, **kwargs)
                given.apply_defaults()
                asked = [f"{function.__module__}.{function.__qualname__}", given.arguments]
            else:
                asked = self._asked
            with once(IdempotencyName(scope, key), asked, propose.limits().alias) as request:
                if not request.is_repeat:
                    request.result = function(*args, **kwargs)
            result: Result = request.result
            return result

        run.__qualname__ = function.__qualname__
        retried = retry_on_conflict(run)

        @functools.wraps(function)
        def wrapper(*args: Parameters.args, **kwargs: Parameters.kwargs) -> Result:
            is_inside = is_inside_transaction(connections[propose.limits().alias])
            return run(*args, **kwargs) if is_inside else retried(*args, **kwargs)

        return wrapper


@contextmanager
def once(name: IdempotencyName, asked: Any, alias: str) -> Iterator[Request]:
    """The transaction of idempotent(), on the database `alias`."""
    if is_applying():
        raise InsideTransaction(
            "idempotent() was used by a command that is being applied. Give the key to the command when you propose "
            "it: with_options(idempotency_key=…)"
        )
    request = Request(name, asked, alias)
    is_outermost = not is_inside_transaction(connections[alias])
    try:
        with transaction.atomic(using=alias):
            request._find()
            yield request
            request._close()
    except TransactionConflict:
        if not is_outermost or not request._find():
            raise
    request._settle()
    if request.is_repeat:
        effects.note_written(position(alias)[0])  # the caller should see the first run's writes
    if is_outermost and not request.is_repeat and request._keyed.digest[0] < 256 // idempotency.FORGET_EVERY:
        _forget_expired(alias)


def position(alias: str) -> tuple[int, int]:
    """(applied index, log time) of the state that this transaction sees; zeros without a log."""
    if not has_tables(connections[alias]):
        return 0, 0
    # Without a WHERE, it does not count as a row that was read. Every entry changes this row.
    return AppliedIndex.objects.using(alias).values_list("applied_index", "log_time").first() or (0, 0)


def log_time(alias: str) -> int:
    """Log time of the state that this transaction sees, in microseconds. Without a log, the wall clock's time."""
    return position(alias)[1] or clock.wall_microseconds()


def _forget_expired(alias: str) -> None:
    """Delete expired keys. This runs after the caller's transaction, which must not depend on these rows."""
    try:
        upto = idempotency.expired(alias, log_time(alias))
        if upto is not None:
            rows = IdempotencyKey.objects.using(alias)
            ids = list(rows.filter(log_time__lte=upto).values_list("pk", flat=True)[: idempotency.FORGOTTEN_AT_ONCE])
            rows.filter(pk__in=ids).delete()
    except (DatabaseError, ProposalError) as error:  # a conflict, for instance; the caller's transaction is committed
        logger.info("expired idempotency keys are left to a later transaction: %s", error)
