"""An application process of `--workload orm --engine postgresql`. It records its calls as orm_client does.

Transactions run at READ COMMITTED and are never retried. Only their row and advisory locks keep them serializable.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from raftlog.exceptions import NotProposed, RaftlogError
from raftlog.utils import clock
from tests.torture import orm_rows, records
from tests.torture.orm_client import INSERTS, READS, OrmWork, Worker
from tests.torture.records import Called, Noted, Recorder
from tests.torture.worker_threads import client_main, run_threads

MIX: Final = (
    ("transfer_locked", 30),
    ("draw_locked", 14),
    ("book_locked", 12),
    ("make_jobs", 6),
    ("take_job_locked", 8),
    ("register", 8),
    ("hit", 6),
    ("insert", 10),
    ("read", 8),
    ("advisory", 8),
)
# A query that any host could answer, a setting, and a write that goes through the log but changes no value.
UNDER_LOCK: Final = (
    "SELECT 1",
    "SET application_name = 'holder'",
    "UPDATE torture_marker SET reference = reference WHERE id = (SELECT min(id) FROM torture_marker)",
)
MAX_FAILURES: Final = 3


class Deadlock(NotProposed):
    """PostgreSQL has ended a deadlock."""


class SessionLost(NotProposed):
    """Any other OperationalError that is not raftlog's. orm_promises.py allows it only after a fault."""


class PostgresqlWorker(Worker):
    """One thread: one transaction after the other."""

    def run(self, stopping: Callable[[], bool]) -> None:
        from django.db import connection

        while not stopping():
            action = self._draw(MIX)
            ways = {"insert": INSERTS, "read": READS, "advisory": orm_rows.ADVISORY_KEYS}.get(action, ("",))
            if hasattr(self, f"_{action}"):
                self._alone(action, getattr(self, f"_{action}"), self.rng.choice(ways))
            else:
                self._transaction(action, orm_rows.READ_COMMITTED)
            if self.rng.random() < 0.05:
                connection.close()
            clock.sleep(self.work.think * self.rng.uniform(0.2, 1.8))
        connection.close()

    def _in_atomic(self, called: Called, function: Callable[[records.Attempt], None]) -> None:
        from django.db import transaction

        with transaction.atomic():
            function(attempt := self._attempt(called))
            clock.sleep(self.rng.choices((0.0, 0.2, 1.5), (94, 5, 1))[0] * self.rng.random())
            self._linger_if_asked()
            self.recorder.write(records.Prepared(called.number, attempt.steps))

    def _advisory(self, called: Called) -> None:
        """Hold a session-level lock, and note when each statement began that the connection still ran."""
        from django.db import connection

        try:
            if self._take_advisory_lock(called.argument):
                self.recorder.write(Noted(called.number, records.LOCKED, clock.monotonic()))
                self._work_under_lock(called)
                if not _run("SELECT pg_advisory_unlock(hashtext(%s))", called.argument):
                    self.broken(f"the connection works, but no longer has the advisory lock {called.argument}")
        except BaseException:
            connection.close()
            raise

    def _take_advisory_lock(self, key: str) -> bool:
        if _run("SELECT pg_try_advisory_lock(hashtext(%s))", key):
            return True
        if self.rng.random() < 0.8:  # or all threads would soon be waiting here
            return False
        _run("SELECT pg_advisory_lock(hashtext(%s))", key)
        return True

    def _work_under_lock(self, called: Called) -> None:
        """Continue after errors, as a worker's loop does. On one server, a connection without its lock stays broken."""
        from django.db import OperationalError

        failures = 0
        for _ in range(self.rng.choices((1, 10, 100), (75, 20, 5))[0]):
            clock.sleep(0.03)
            self._linger_if_asked()
            began_at = clock.monotonic()
            try:
                _run(self.rng.choice(UNDER_LOCK))
            except OperationalError:
                failures += 1
                if failures == MAX_FAILURES:
                    raise SessionLost(f"{failures} statements have failed under the lock") from None
            else:
                self.recorder.write(Noted(called.number, records.WORKING, began_at))

    def _ends(self, called: Called, function: Callable[[], Any]) -> None:
        """After an error of PostgreSQL's own, such as a deadlock or a lost session, nothing may have been changed."""
        from django.db import OperationalError, connection

        def converted() -> Any:
            try:
                return function()
            except OperationalError as error:
                if isinstance(error, RaftlogError):
                    raise
                is_deadlock = getattr(error.__cause__, "sqlstate", None) == "40P01"
                raise (Deadlock if is_deadlock else SessionLost)(str(error)) from error
            finally:
                if connection.errors_occurred:
                    connection.close_if_unusable_or_obsolete()  # as at the end of a request

        super()._ends(called, converted)

    def _asked(self, proposal_id: str) -> tuple[records.End, Any]:
        """outcome() reads this host's database, whose server may be down."""
        from django.db import OperationalError

        try:
            return super()._asked(proposal_id)
        except OperationalError:
            return records.UNANSWERED, None


def _run(sql: str, *parameters: str) -> Any:
    """Return the first value of the result, if there is one. A new cursor gives the backend a chance to reconnect."""
    from django.db import connection

    with connection.cursor() as cursor:
        cursor.execute(sql, parameters or None)
        return cursor.fetchone()[0] if cursor.description else None


def run(work: OrmWork, stopping: Callable[[], bool]) -> None:
    """Work in `work.threads` threads, and read in one more, until `stopping()`."""
    recorder = Recorder(Path(work.record))
    *workers, reader = (PostgresqlWorker(number, work, recorder) for number in range(work.threads + 1))
    run_threads([*(worker.run for worker in workers), reader.only_read], stopping, recorder)


if __name__ == "__main__":
    client_main(OrmWork, run)
