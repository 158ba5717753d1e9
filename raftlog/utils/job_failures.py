"""Contains the unforeseen errors of work without which a process can continue (rule: optional parts)."""

import logging
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from raftlog.utils.backoff import Backoff
from raftlog.utils.log_fields import log_fields
from raftlog.utils.redaction import error_without_values, without_credentials

logger = logging.getLogger("raftlog.runtime")

FIRST_PAUSE: Final = 1.0  # seconds before the first retry
LONGEST_PAUSE: Final = 60.0


class JobFailures:
    """The latest error of each job that has not succeeded since. Thread-safe, because each update is one operation."""

    def __init__(self) -> None:
        self._reasons: dict[str, str] = {}

    def __contains__(self, job: str) -> bool:
        return job in self._reasons

    def sentences(self) -> dict[str, str]:
        return {
            job: f"{job} has failed and will be retried: {reason}. The node's log has the traceback"
            for job, reason in sorted(self._reasons.copy().items())
        }

    def note_success(self, job: str) -> None:
        if self._reasons.pop(job, None) is not None:
            logger.info("%s works again", job, extra=log_fields("job_recovered", about=job))

    @contextmanager
    def contained(self, job: str) -> Iterator[None]:
        """Record an error of the block instead of raising it. A block that ends normally is a success."""
        try:
            yield
        except KeyboardInterrupt:
            raise
        except BaseException as error:  # noqa: BLE001  (a library may raise SystemExit, or the panic of Rust code)
            self._note_failure(job, error)
        else:
            self.note_success(job)

    def retry(self, job: str, work: Callable[[], None], pause: Callable[[float], bool]) -> None:
        """Call `work` until it returns. `pause` waits for some seconds, and returns False to give up.

        Work that never returns calls note_success() itself, which also shortens the next pause.
        """
        backoff = Backoff(FIRST_PAUSE, LONGEST_PAUSE, jitter=lambda: 1.0)
        while True:
            with self.contained(job):
                try:
                    work()
                finally:
                    if job not in self:
                        backoff.reset()
            if job not in self or not pause(backoff.next()):
                return

    def _note_failure(self, job: str, error: BaseException) -> None:
        reason = without_credentials(error_without_values(traceback.format_exception_only(error)[0]))
        is_new = self._reasons.get(job) != reason
        self._reasons[job] = reason
        if is_new:
            logger.error(
                "%s has failed and will be retried: %s. If this continues, report it as a bug",
                job,
                reason,
                exc_info=error,
                extra=log_fields("job_failed", about=job, reason=reason),
            )
