"""One application process of a torture run with `--workload orm`. clients.py starts it, and records.py reads its file.

`python -m tests.torture.orm_client` gets an OrmWork as JSON on stdin, and prints nothing. It runs plain ORM code on
`ENGINE = raftlog.backends.sqlite3`, as the workers of a web server do. Before a transaction commits, its reads and
writes are recorded. So its place in a serial order can be checked even if the commit has no answer.
"""

import random
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from raftlog.exceptions.base import NotInLog
from raftlog.utils import clock
from tests.torture import orm_rows, records
from tests.torture.orm_rows import DEFERRED, IMMEDIATE, OPTIMISTIC
from tests.torture.records import Attempt, Broken, Called, Ended, Noted, Prepared, Recorder
from tests.torture.worker_threads import client_main, run_threads

ASK_TIMEOUT: Final = 2.0  # seconds to wait for an unknown outcome
CONFLICT: Final = "conflict"  # the output of an Ended if another transaction was first
LINGER: Final = "linger"  # a file beside the records, which asks for a slow holder of the write lock

# (action, weight): what threads do
MIX: Final = (
    ("transfer", 22),
    ("transfer_by_save", 14),
    ("draw", 16),
    ("book", 12),
    ("make_jobs", 6),
    ("take_job", 8),
    ("register", 8),
    ("hit", 6),
    ("audit", 8),
    ("insert", 18),
    ("hold", 10),
    ("read", 8),
)
# (how a transaction runs, weight)
MODES: Final = ((OPTIMISTIC, 6), (IMMEDIATE, 2), (DEFERRED, 2))
INSERTS: Final = (orm_rows.CREATE, orm_rows.RAW_SQL, orm_rows.BULK_CREATE)
READS: Final = (orm_rows.AFTER_CLEANUP, orm_rows.NEW_CONNECTION, orm_rows.IN_TRANSACTION, orm_rows.IN_A_LOOP)


class OrmWork(msgspec.Struct):
    """The work of an application process beside one node. Durations are seconds."""

    client: str
    seed: int
    node: str
    record: str
    threads: int = 3
    # Whether to run only what certification alone keeps correct, so that a short run finds a bug in it.
    only_skew: bool = False
    think: float = 0.02
    # The clients use new slots and names after so many seconds, so that lists stay short.
    rotation: float = 3.0
    # How long to wait where nothing could be proposed, at least.
    pause: float = 0.1


class Worker:
    """One thread: one transaction after the other."""

    def __init__(self, number: int, work: OrmWork, recorder: Recorder) -> None:
        self.number = number
        self.work = work
        self.recorder = recorder
        self.rng = random.Random(f"{work.seed}/{work.client}/{number}")

    def run(self, stopping: Callable[[], bool]) -> None:
        from django.db import connection

        while not stopping():
            action = self._draw(MIX)
            if self.work.only_skew:
                self._transaction(self.rng.choice(("draw", "book")), OPTIMISTIC)
            elif action in ("hit", "register"):
                self._alone(action, getattr(self, f"_{action}"))
            elif action == "insert":
                self._alone(action, self._insert, self.rng.choice(INSERTS))
            elif action == "read":
                self._alone(action, self._read, self.rng.choice(READS))
            else:
                self._transaction(action, IMMEDIATE if action == "hold" else self._draw(MODES))
            if self.rng.random() < 0.1:
                connection.close()  # Django does so at the end of a request
            clock.sleep(self.work.think * self.rng.uniform(0.2, 1.8))
        connection.close()

    def only_read(self, stopping: Callable[[], bool]) -> None:
        """Keep reading while the writers wait. Each way lasts long enough for a loop to meet a fault."""
        from django.db import connection

        while not stopping():
            way, until = self.rng.choice(READS), clock.monotonic() + self.rng.uniform(0.1, 3.0)
            while clock.monotonic() < until and not stopping():
                self._alone("read", self._read, way)
                clock.sleep(self.work.think * self.rng.uniform(0.2, 4.0))
        connection.close()

    def _draw(self, weighted: tuple[tuple[str, int], ...]) -> str:
        return self.rng.choices([name for name, _ in weighted], [weight for _, weight in weighted])[0]

    def slot(self) -> str:
        return f"{int(clock.monotonic() / self.work.rotation)}-{self.rng.randrange(3)}"

    # One call. It is recorded at its beginning, before its commit, and at its end.

    def _called(self, action: str, way: str) -> Called:
        number = self.recorder.number()
        reference = "" if action in ("audit", "read", "advisory") else f"{self.work.client}-{number}"
        action = action.removesuffix("_locked")  # the checks are the same
        called = Called(number, clock.monotonic(), self.number, action, self.work.node, way, reference)
        self.recorder.write(called)
        return called

    def _attempt(self, called: Called) -> Attempt:
        def inserted(began_at: float, keys: list[int]) -> None:
            self.recorder.write(Noted(called.number, records.INSERTING, began_at, keys))

        return Attempt(called.reference, self.rng, self.slot(), self.broken, inserted)

    def _transaction(self, action: str, mode: str) -> None:
        """Run the action in atomic(). If it is retried, each attempt has a new reference."""
        from raftlog import retry_on_conflict
        from raftlog.exceptions import TransactionConflict
        from tests.torture import orm_actions

        function = getattr(orm_actions, action)

        def attempt() -> None:
            called = self._called(action, mode)
            self._ends(called, lambda: self._in_atomic(called, function))

        with suppress(TransactionConflict):
            (retry_on_conflict(attempt) if mode == OPTIMISTIC else attempt)()

    def _in_atomic(self, called: Called, function: Callable[[Attempt], None]) -> None:
        from django.db import connection, transaction

        attempt, is_immediate = self._attempt(called), called.argument == IMMEDIATE
        connection.ensure_connection()  # connecting sets the mode from OPTIONS
        connection.transaction_mode = "IMMEDIATE" if is_immediate else None  # type: ignore[attr-defined]
        try:
            with transaction.atomic():
                if is_immediate:
                    self.recorder.write(Noted(called.number, records.LOCKED, clock.monotonic()))
                function(attempt)
                if is_immediate:
                    self._linger_if_asked()
                self.recorder.write(Prepared(called.number, attempt.steps))
                if is_immediate:
                    self.recorder.write(Noted(called.number, records.COMMITTING, clock.monotonic()))
        finally:
            connection.transaction_mode = None  # type: ignore[attr-defined]

    def _linger_if_asked(self) -> None:
        """Keep the lock until a fault has had time to strike. The holder that renames the request answers it."""
        record = Path(self.work.record)
        with suppress(FileNotFoundError):
            record.with_name(LINGER).rename(record.with_suffix(f".{LINGER}"))
            clock.sleep(self.rng.uniform(0.2, 2.5))

    def _alone(self, action: str, function: Callable[[Called], Any], way: str = "") -> None:
        """Run statements outside of atomic(). Each of them is a transaction."""
        from raftlog.exceptions import TransactionConflict

        called = self._called(action, way)
        with suppress(TransactionConflict):
            self._ends(called, lambda: function(called))

    def _ends(self, called: Called, function: Callable[[], Any]) -> None:
        """Call the function, and record its outcome. Raises TransactionConflict."""
        from django.db.utils import OperationalError

        from raftlog.exceptions import OutcomeUnknown, ReadNotConfirmed, TransactionConflict
        from raftlog.exceptions.database import DatabaseLocked

        try:
            output = function()
        except TransactionConflict as error:
            self._ended(called, records.NOTHING, CONFLICT, error=error)
            raise
        except OutcomeUnknown as error:
            self._ended(called, *self._asked(error.proposal_id), error=error)
        except (NotInLog, DatabaseLocked, ReadNotConfirmed) as error:
            self._ended(called, records.NOTHING, error=error)
            clock.sleep(self.work.pause * self.rng.uniform(1.0, 3.0))
        except OperationalError as error:
            self.broken(f"{called.action} {called.reference} ended with {type(error).__name__}: {error}")
            self._ended(called, records.UNANSWERED, error=error)
        else:
            self._ended(called, records.APPLIED, output)

    def _asked(self, proposal_id: str) -> tuple[records.End, Any]:
        """Ask for an unknown outcome. This host may not know it in time."""
        import raftlog

        try:
            raftlog.outcome(proposal_id, timeout=ASK_TIMEOUT)
        except raftlog.exceptions.OutcomeUnknown:
            return records.UNANSWERED, None
        except raftlog.exceptions.TransactionConflict:
            return records.NOTHING, CONFLICT
        except NotInLog:
            return records.NOTHING, None
        return records.APPLIED, None

    def _ended(self, called: Called, end: records.End, output: Any = None, *, error: Exception | None = None) -> None:
        ended = Ended(called.number, clock.monotonic(), end, output, node=self.work.node)
        if error is not None:
            ended.error, ended.message = type(error).__name__, str(error)
        self.recorder.write(ended)

    def broken(self, text: str) -> None:
        self.recorder.write(Broken(clock.monotonic(), f"on {self.work.node}, thread {self.number}: {text}"))

    # Transactions of one statement, or of a few that are not in atomic()

    def _insert(self, called: Called) -> None:
        from tests.torture import orm_actions

        orm_actions.insert(self._attempt(called), called.argument)

    def _read(self, called: Called) -> list[int]:
        from tests.torture import orm_actions

        return orm_actions.newest_markers(called.argument)

    def _hit(self, called: Called) -> None:
        """Add 1 to a counter, by itself or with two additions in an optimistic transaction that may be paused."""
        from django.db import transaction
        from django.db.models import F

        from raftlog import retry_on_conflict
        from tests.torture.torture_site.models import Hit

        def add(amount: int) -> int:
            return int(Hit.objects.filter(pk=1).update(count=F("count") + amount))

        @retry_on_conflict
        @transaction.atomic
        def add_twice() -> int:
            add(3)
            clock.sleep(self.rng.choice((0.0, 0.02)))
            return add(-2)

        if (add_twice() if self.rng.random() < 0.5 else add(1)) != 1:
            self.broken("the counter of hits is gone")

    def _register(self, called: Called) -> list[Any]:
        """Register a name. Returns [name, the reference of its owner]."""
        from raftlog import retry_on_conflict
        from tests.torture.torture_site.models import Username

        name = f"{self.slot()}-{self.rng.randrange(10)}"
        self.recorder.write(
            Prepared(called.number, [("r", f"name {name}", None), ("w", f"name {name}", called.reference)])
        )
        get_or_create = retry_on_conflict(Username.objects.get_or_create)
        user, is_new = get_or_create(name=name, defaults={"reference": called.reference})
        if is_new != (user.reference == called.reference):
            self.broken(f"get_or_create({name}) says created={is_new}, and gives that of {user.reference}")
        return [name, user.reference]


def run(work: OrmWork, stopping: Callable[[], bool]) -> None:
    """Work in `work.threads` threads, and read in one more, until `stopping()`."""
    recorder = Recorder(Path(work.record))
    workers = [Worker(number, work, recorder) for number in range(work.threads)]
    reader = Worker(work.threads, work, recorder)
    run_threads([*(worker.run for worker in workers), reader.only_read], stopping, recorder)


if __name__ == "__main__":
    client_main(OrmWork, run)
