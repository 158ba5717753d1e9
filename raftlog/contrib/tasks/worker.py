"""Supervises an attempt that `db_worker` makes, and decides what its row records.

The function's own wrapper (time_limit.py) also runs in web processes and tests, so only this module may close
connections or end the process. django-tasks-db has no hook between the function and its save(), which is therefore
replaced on the one row.
"""

import faulthandler
import logging
import os
import threading
from contextlib import nullcontext, suppress
from typing import Any, Final

from django.db import InterfaceError, OperationalError, connections, router, transaction

from raftlog.client.write_lock import abandon_write_lock
from raftlog.contrib.tasks.attempt import GRACE, POLL_INTERVAL, Attempt, is_raftlogs
from raftlog.contrib.tasks.decorator import policy_of_function
from raftlog.contrib.tasks.time_limit import TaskTimedOut, is_supervised, timed_out
from raftlog.contrib.tasks.watchdog import Watchdog
from raftlog.django_internals.testing import is_testing
from raftlog.exceptions import PermanentError
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.tasks")

RECORDING_TIME: Final = 4.0  # seconds after the grace, in which a worker that is about to end records the failure
_STDERR: Final = 2


def on_task_started(task_result: Any, **kwargs: Any) -> None:
    """Receiver of task_started. Only `db_worker` sends it for a task that has a row."""
    row, policy = getattr(task_result, "db_result", None), policy_of_function(task_result.task.func)
    if row is not None and policy is not None:
        row.save = Recorder(row, policy.time_limit).save


class Recorder:
    """Saves the outcome of one attempt."""

    def __init__(self, row: Any, time_limit: float) -> None:
        self._row = row
        self._time_limit = time_limit
        self._has_returned = False
        self._result: Any = None
        self._supervisor = None if is_testing() else Supervisor(time_limit, self)

    def save(self, **options: Any) -> None:
        row = self._row
        if row.status == "SUCCESSFUL":
            self._has_returned, self._result = True, row.return_value
        if self._supervisor is not None:
            self._supervisor.finish()
        if self._has_returned:
            self._save_success(options)
        else:
            self._save_failure(options)

    def record_timeout(self) -> None:
        if self._has_returned:
            self._row.set_successful(self._result)
        else:
            self._row.set_failed(self.timeout())

    def timeout(self) -> TaskTimedOut:
        return timed_out(self._row.task_path, self._time_limit)

    def _save_success(self, options: dict[str, Any]) -> None:
        """The worker reports any later error as a failure, which would repeat a function that has done its work."""
        row = self._row
        if row.status != "SUCCESSFUL":
            logger.warning(
                "the task %s (%s) has returned and counts as successful, although %s followed. If its result cannot "
                "be stored as JSON, None is stored instead",
                row.task_path,
                row.pk,
                row.exception_class_path,
                extra=log_fields("task_result_failed", about=row.task_path, reason=row.exception_class_path),
            )
            row.status, row.return_value = "SUCCESSFUL", self._result
        alias = router.db_for_write(type(row))
        try:
            # Only a test's transaction needs a savepoint. A statement by itself does without the cluster's write lock.
            with transaction.atomic(using=alias) if connections[alias].in_atomic_block else nullcontext():
                type(row).save(row, **options)
        except Exception as error:
            if isinstance(error, PermanentError) or not isinstance(error, OperationalError | InterfaceError):
                self._result = None  # the value is at fault, and not an outage
            raise

    def _save_failure(self, options: dict[str, Any]) -> None:
        """A worker that was frozen must not overwrite what has happened since: a retry, a success or a settlement."""
        row = self._row
        unchanged = type(row).objects.select_for_update().filter(pk=row.pk, status="RUNNING", started_at=row.started_at)
        with transaction.atomic(using=unchanged.db):
            if unchanged.values_list("pk"):
                type(row).save(row, **options)


class Supervisor:
    """Sees to it that the worker is as good as new after an attempt that has expired, or else ends."""

    def __init__(self, time_limit: float, recorder: Recorder) -> None:
        self._recorder = recorder
        self._attempt = Attempt(time_limit, is_alone=True)
        self._is_finished = False
        is_supervised.set(True)
        # This timer needs no GIL, which the attempt may never release. It also prints where each thread waits.
        faulthandler.dump_traceback_later(time_limit + GRACE + RECORDING_TIME, file=_STDERR, exit=True)
        self._watchdog = Watchdog(self._attempt, lambda thread: not is_raftlogs(thread), self._end_process)

    def finish(self) -> None:
        if self._is_finished or threading.current_thread() is not self._attempt.thread:
            return
        if self._attempt.has_expired():
            while self._attempt.other_threads():
                clock.sleep(POLL_INTERVAL)
            _replace_connections()
            abandon_write_lock()
        self._watchdog.stop()
        faulthandler.cancel_dump_traceback_later()
        is_supervised.set(False)
        self._is_finished = True

    def _end_process(self) -> None:
        try:
            logger.error(
                "%s, and has not ended %g s later, so this worker ends. Give the call in which it waits a timeout",
                self._recorder.timeout(),
                GRACE,
                extra=log_fields("task_stuck", seconds=GRACE),
            )
            faulthandler.dump_traceback(_STDERR)
            self._recorder.record_timeout()
            logging.shutdown()
        finally:
            os._exit(1)  # sys.exit() would wait for the attempt's threads


def _replace_connections() -> None:
    """The interruption may have struck inside atomic() itself, whose state close() would not reset."""
    for connection in connections.all(initialized_only=True):
        with suppress(Exception):
            connection.close()
        del connections[connection.alias]
