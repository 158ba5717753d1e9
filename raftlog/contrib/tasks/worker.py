"""Supervises an attempt that `db_worker` makes.

The function's own wrapper (time_limit.py) also runs in web processes and tests, so only this module may close
connections, adopt orphans or end the process.
"""

import faulthandler
import logging
import os
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from django.db import connections

from raftlog.client.write_lock import abandon_write_lock
from raftlog.contrib.tasks.attempt import GRACE, Attempt
from raftlog.contrib.tasks.programs import POLL_INTERVAL, WorkerPrograms, forbid_new_programs
from raftlog.contrib.tasks.time_limit import is_supervised, timed_out, worker_programs
from raftlog.contrib.tasks.watchdog import Watchdog
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields
from raftlog.utils.threads import is_raftlogs

logger = logging.getLogger("raftlog.tasks")

RECORDING_TIME: Final = 4.0  # seconds after the grace, in which a worker that is about to end records the failure
_STDERR: Final = 2


class Supervisor:
    """Cleans up the worker after an attempt has exceeded its time limit, or ends the worker if that is impossible."""

    def __init__(self, name: str, time_limit: float, record_failure: Callable[[BaseException], None]) -> None:
        self.programs = WorkerPrograms()
        self.timeout = timed_out(name, time_limit)
        self._record_failure = record_failure
        self._attempt = Attempt(time_limit, self.programs, is_alone=True)
        self._is_finished = False
        is_supervised.set(True)
        worker_programs.set(self.programs)
        # This timer needs no GIL, which the attempt may never release. It also prints where each thread waits.
        faulthandler.dump_traceback_later(time_limit + GRACE + RECORDING_TIME, file=_STDERR, exit=True)
        self._watchdog = Watchdog(self._attempt, lambda thread: not is_raftlogs(thread), self._end_process)

    def finish(self) -> None:
        if self._is_finished or threading.current_thread() is not self._attempt.thread:
            return
        if self._attempt.has_expired():
            while self._attempt.other_threads() or self.programs.running():
                self.programs.kill()
                clock.sleep(POLL_INTERVAL)
            _replace_connections()
            abandon_write_lock()
        self._watchdog.stop()
        faulthandler.cancel_dump_traceback_later()
        self.programs.close()
        is_supervised.set(False)
        worker_programs.set(None)
        self._is_finished = True

    def _end_process(self) -> None:
        try:
            forbid_new_programs()  # a thread may start its program again whenever that is killed
            self.programs.kill()
            logger.error(
                "%s, and has not ended %g s later, so this worker ends. Give the call in which it waits a timeout",
                self.timeout,
                GRACE,
                extra=log_fields("task_stuck", seconds=GRACE),
            )
            faulthandler.dump_traceback(_STDERR)
            self._record_failure(self.timeout)
            self.programs.kill()  # a thread may have been starting one already
            logging.shutdown()
        finally:
            os._exit(1)  # sys.exit() would wait for the attempt's threads


def _replace_connections() -> None:
    """Close and discard this thread's database connections, so that Django creates new ones.

    The interruption may have struck inside atomic() itself, whose state close() would not reset.
    """
    for connection in connections.all(initialized_only=True):
        with suppress(Exception):
            connection.close()
        del connections[connection.alias]
