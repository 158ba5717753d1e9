"""Decides what the row of a task records about an attempt. Rule: tasks.

django-tasks-db has no hook between the function and its save(), which is therefore replaced on the one row.
"""

import copy
import logging
import sys
from contextlib import nullcontext
from functools import partial
from traceback import format_exception
from typing import Any, Final

from django.db import InterfaceError, OperationalError, connections, router, transaction
from django.db.models import Q

from raftlog.contrib.tasks.decorator import RetryPolicy, policy_of_function
from raftlog.contrib.tasks.unfinished import GAVE_UP, SETTLED
from raftlog.contrib.tasks.worker import Supervisor
from raftlog.django_internals.testing import is_testing
from raftlog.exceptions import PermanentError
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.tasks")

MAX_TRACEBACK: Final = 100_000  # characters
_LIMIT_EXCEEDED: Final = "54"  # the class of SQLSTATE for a value that is too large or too deeply nested


def on_task_started(task_result: Any, **kwargs: Any) -> None:
    """Attach a Recorder to the row of a `@repeatable` task that is starting.

    This receives task_started, which only `db_worker` sends for a task that has a row.
    """
    row, policy = getattr(task_result, "db_result", None), policy_of_function(task_result.task.func)
    if row is not None and policy is not None:
        Recorder(row, policy).attach(row)


class Recorder:
    """Saves the outcome of one attempt."""

    def __init__(self, row: Any, policy: RetryPolicy) -> None:
        self._claimed_row = copy.copy(row)
        self._policy = policy
        self._deadline = clock.monotonic() + policy.time_limit
        self._has_returned = False
        self._result: Any = None
        self._gives_up: bool | None = None  # None until the function has raised an exception
        self._supervisor = None if is_testing() else Supervisor(row.task_path, policy.time_limit, self._record_failure)

    def attach(self, row: Any) -> None:
        """Replace the row's save(). A pickle or a copy of the row is an ordinary one."""
        row.save = partial(self._save, row)
        row.__getstate__ = partial(_state_without_recorder, row)

    def _record_failure(self, error: BaseException) -> None:
        """Record a failure from another thread, while the attempt's own may be changing the worker's row."""
        row = copy.copy(self._claimed_row)
        self.attach(row)
        row.set_failed(error)

    def _save(self, row: Any, **options: Any) -> None:
        if row.status not in ("SUCCESSFUL", "FAILED"):  # the task itself saves its row
            type(row).save(row, **options)
            return
        if row.status == "SUCCESSFUL" and not self._has_returned:
            if self._supervisor is not None and self._supervisor.programs.were_killed:
                row.set_failed(self._supervisor.timeout)  # the function may have ignored their exit codes
                return
            self._result, self._has_returned = row.return_value, True
        if self._gives_up is None:
            # The worker saves a failure while it handles the exception. The time limit may cause any exception.
            self._gives_up = clock.monotonic() < self._deadline and self._policy.gives_up_on(sys.exception())
        if self._supervisor is not None:
            self._supervisor.finish()
        if row.status == "SUCCESSFUL":
            self._save_result(row, options)
        elif self._has_returned:
            self._save_despite_error(row, options)
        else:
            # A worker that was frozen must not overwrite what has happened since: a retry, a success or a settlement.
            is_this_attempt = Q(status="RUNNING", started_at=row.started_at)
            _save_failure(row, options, is_this_attempt, {GAVE_UP: row.exception_class_path} if self._gives_up else {})

    def _save_result(self, row: Any, options: dict[str, Any]) -> None:
        row.status, row.return_value = "SUCCESSFUL", self._result
        alias = router.db_for_write(type(row))
        # Only a test's transaction needs a savepoint. A statement by itself does without the cluster's write lock.
        with transaction.atomic(using=alias) if connections[alias].in_atomic_block else nullcontext():
            type(row).save(row, **options)

    def _save_despite_error(self, row: Any, options: dict[str, Any]) -> None:
        """Save the result after an error that followed the function's return, or else a failure that is final.

        An ordinary failure would repeat or compensate a function that has done its work.
        """
        reason = row.exception_class_path
        row.exception_class_path = row.traceback = ""
        try:
            self._save_result(row, options)
        except Exception as error:
            if _is_outage(error):
                raise
            reason = f"{type(error).__module__}.{type(error).__qualname__}"
            error.add_note(
                f"{row.task_path} has returned and will not run again, but its result (of type "
                f"{type(self._result).__name__}) cannot be stored. Return a small value of JSON's types."
            )
            row.status, row.return_value = "FAILED", None
            row.exception_class_path, row.traceback = reason, "".join(format_exception(error, chain=False))
            _save_failure(row, options, ~Q(status="SUCCESSFUL"), {SETTLED: ""})
            level = logging.ERROR
            message = "the task %s (%s) is not retried, but has failed with %s because its result cannot be stored"
        else:
            level = logging.WARNING
            message = "the task %s (%s) has returned and counts as successful, although %s followed"
        fields = log_fields("task_result_failed", about=row.task_path, reason=reason)
        logger.log(level, message, row.task_path, row.pk, reason, extra=fields)


def _save_failure(row: Any, options: dict[str, Any], condition: Q, marks: dict[str, str]) -> None:
    """Save a failure if the stored row meets the condition, and add the marks that it lacks to `args_kwargs`."""
    row.traceback = _storable(row.traceback)
    stored = type(row).objects.select_for_update().filter(condition, pk=row.pk)
    with transaction.atomic(using=stored.db):
        for args_kwargs in stored.values_list("args_kwargs", flat=True):
            type(row).save(row, **options)
            if marks:
                type(row).objects.filter(pk=row.pk).update(args_kwargs=marks | args_kwargs)


def _storable(traceback: str) -> str:
    """Return a traceback that each database accepts. A failure that is not saved would lose its marks."""
    if len(traceback) > MAX_TRACEBACK:
        traceback = f"{traceback[: MAX_TRACEBACK // 2]}\n[...]\n{traceback[-MAX_TRACEBACK // 2 :]}"
    return traceback.replace("\0", r"\x00").encode(errors="backslashreplace").decode()


def _is_outage(error: Exception) -> bool:
    """Return whether the database is at fault, and not the value."""
    sqlstate = getattr(error.__cause__, "sqlstate", None) or ""
    is_permanent = isinstance(error, PermanentError) or sqlstate.startswith(_LIMIT_EXCEEDED)
    return isinstance(error, OperationalError | InterfaceError) and not is_permanent


def _state_without_recorder(row: Any) -> dict[str, Any]:
    model: Any = type(row)
    state: dict[str, Any] = model.__getstate__(row)
    del state["save"], state["__getstate__"]
    return state
