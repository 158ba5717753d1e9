"""One attempt at a task: its call, its outcome, and the transaction that it shares with its completion."""

from __future__ import annotations

import contextlib
import contextvars
import json
import re
import sys
import traceback
from collections.abc import Iterator
from typing import Any, Final

from django.db import router, transaction
from django.utils import timezone

import raftlog
from raftlog.contrib.queue.commands import holds, succeed
from raftlog.contrib.queue.exceptions import ClaimLost
from raftlog.contrib.queue.models import QueuedTask
from raftlog.contrib.queue.tasks import Task, get_task

MAX_RESULT_BYTES: Final = 256 << 10
MAX_TRACEBACK: Final = 8_000  # characters; a longer traceback loses its beginning
# NUL or a surrogate, in JSON text that is not limited to ASCII and has no escaped backslashes.
_UNSTORABLE: Final = re.compile(r"\\u0000|[\ud800-\udfff]")

_current: contextvars.ContextVar[Attempt | None] = contextvars.ContextVar("raftlog_queue_attempt", default=None)


class Attempt:
    """One run of a claimed task. Only the thread that runs the task changes it. `number` counts from 1."""

    def __init__(self, row: QueuedTask) -> None:
        self.row = row
        self.id = row.id
        self.token = row.claim
        self.number = row.attempts
        # The result that task_transaction() records. Changes: the task's own code, or _run() for a transactional task.
        self.result: Any = None
        # Whether task_transaction() has completed the task, or may have. Then no outcome is recorded.
        self.is_settled = False

    def outcome(self) -> list[Any] | None:
        """Run the task. Returns the outcome for `complete`; None: there is nothing to record."""
        token = _current.set(self)
        try:
            result = self._run()
        except ClaimLost:
            return None
        except raftlog.OutcomeUnknown:
            if self.row.transactional or self.is_settled:
                # If it was committed, the task is complete. If not, it is claimed again when this claim expires.
                return None
            return self._failure()
        except (Exception, SystemExit):  # noqa: BLE001  (all errors of a task are recorded)
            return None if self.is_settled else self._failure()
        finally:
            _current.reset(token)
        return None if self.is_settled else [self.id.hex, self.token, result, "", ""]

    def _run(self) -> str | None:
        found = get_task(self.row.name, self.row.backend)
        if not self.row.transactional:
            return encode_result(self.row.name, self._call(found))

        @raftlog.retry_on_conflict
        def in_one_transaction() -> None:
            with task_transaction() as attempt:
                attempt.result = self._call(found)

        in_one_transaction()
        return None

    def _call(self, found: Any) -> Any:
        if isinstance(found, Task):
            return found.function(*self.row.arguments["args"], **self.row.arguments["kwargs"])
        from raftlog.contrib.queue.backend import call  # needs Django's tasks API

        return call(found, self.row)

    def _failure(self) -> list[Any]:
        kind = sys.exc_info()[0] or Exception
        # An entry cannot hold the surrogates of an undecodable file name, and PostgreSQL's JSON cannot hold NUL.
        text = traceback.format_exc().encode(errors="backslashreplace").decode().replace("\0", r"\x00")[-MAX_TRACEBACK:]
        return [self.id.hex, self.token, None, f"{kind.__module__}.{kind.__qualname__}", text]

    def check(self) -> QueuedTask:
        """The row, as the open transaction sees it. Raises ClaimLost if this attempt's claim is not current."""
        row = QueuedTask.objects.filter(pk=self.id).first()
        if row is None or not holds(row, self.token):
            ended = f"the claim {self.token} of {self.row.worker} has ended"
            raise ClaimLost(f"{self.row.name} {self.id}: {ended}. If that happens often, raise the task's visibility")
        return row


def current_attempt() -> Attempt | None:
    """The attempt that this thread runs. None outside a worker."""
    return _current.get()


@contextlib.contextmanager
def task_transaction() -> Iterator[Attempt]:
    """Inside a task: one transaction for the writes of the block and for the task's completion.

    Both are committed, or neither is. The block reads the task's row when it begins, and writes it when it ends. So the
    transaction conflicts if another worker claims or finishes the task in between. Set `result` of the attempt that
    `as` gives. Work after the block is not part of the transaction, and is not repeated.

    Raises ClaimLost, RuntimeError outside a task, and the errors of a commit.
    """
    attempt = current_attempt()
    if attempt is None:
        raise RuntimeError("task_transaction() is for tasks that a worker runs; elsewhere use transaction.atomic()")
    if attempt.is_settled:
        raise RuntimeError(
            f"{attempt.row.name}: this attempt has completed its task already; use task_transaction() once in a task"
        )
    try:
        with transaction.atomic(using=router.db_for_write(QueuedTask), durable=True):
            attempt.check()
            yield attempt
            row = attempt.check()
            succeed([row], timezone.now(), encode_result(row.name, attempt.result))
    except raftlog.OutcomeUnknown:
        attempt.is_settled = True
        raise
    attempt.is_settled = True


def encode_result(name: str, value: Any) -> str | None:
    """The result as JSON text; None for None. Raises TypeError, ValueError: the attempt has failed."""
    if value is None:
        return None
    try:
        text = json.dumps(value, allow_nan=False)
    except (TypeError, ValueError) as error:
        raise TypeError(f"{name}: its result {type(value).__name__} is no JSON: {error}. Return plain data") from None
    if len(text) > MAX_RESULT_BYTES:
        text = f"{name}: its result takes {len(text)} bytes as JSON, the limit is {MAX_RESULT_BYTES}: return less"
        raise ValueError(text)
    # PostgreSQL would refuse the whole `complete`, with the outcomes of other tasks.
    if "\\u" in text and _UNSTORABLE.search(json.dumps(value, ensure_ascii=False).replace("\\\\", "")):
        raise ValueError(f"{name}: its result has NUL or a lone surrogate in a text. Remove it, or return base64")
    return text
