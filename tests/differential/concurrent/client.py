"""A client: a thread with one Django connection, which stops before each SQL statement until it is told to continue."""

import enum
import re
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from typing import Any, Final
from unittest import mock

from django.core import signals
from django.db import DatabaseError, close_old_connections, connections, transaction

from tests.differential.steps import Step

WAIT_TIMEOUT: Final = 60.0  # seconds that a client waits for a lock; no program holds one for that long
SHORT_TIMEOUT: Final = 0.05  # the same in a "timeout" step, which only runs while another client has the lock
LOCKED: Final = "OperationalError: database is locked"

# raftlog's own queries are not part of a program. Savepoints touch nothing that other clients see.
_STATEMENT = re.compile(r"(BEGIN|SELECT|INSERT|REPLACE|UPDATE|DELETE)\b(?!.*raftlog_)", re.DOTALL)


class State(enum.Enum):
    IDLE = "idle"
    RUNNING = "running"
    READY = "ready"  # before a statement
    PAUSED = "paused"  # before the second statement of a "start" step
    WAITING = "waiting"  # for a lock, on a side that decides by itself when the wait ends


class Client:
    """Runs one step at a time. `changed` protects `state`. Other threads read the rest only while it is not RUNNING.

    Args:
        host: The number of its host.
        connected: A context manager in which the calling thread's default connection is the client's.
        names: What the text of a step can use, in addition to the functions in _main().
    """

    def __init__(
        self, host: int, connected: AbstractContextManager[Any], names: dict[str, Any], changed: threading.Condition
    ) -> None:
        self.host = host
        self.state = State.RUNNING
        self.step: Step | None = None  # the newest one
        self.outcome = ""  # of that step, once the client is IDLE again
        self.connection: Any = None
        self.blocks: list[AbstractContextManager[Any]] = []  # the transaction and its savepoints
        self._names = names
        self._changed = changed
        self._statements = 0  # of this step
        self._is_dismissed = False
        self._thread = threading.Thread(target=self._main, args=(connected,), name=f"client-{host}", daemon=True)
        self._thread.start()

    # For the thread that plays the program

    def start(self, step: Step) -> None:
        self.step, self._statements = step, 0
        self.resume()

    def resume(self) -> None:
        with self._changed:
            self.state = State.RUNNING
            self._changed.notify_all()

    def dismiss(self) -> None:
        """Let the thread finish its step without resting, roll back, and end."""
        self._is_dismissed = True
        self.resume()

    def join(self, timeout: float) -> None:
        """Wait for the end of the thread. One that hangs is left behind."""
        self._thread.join(timeout)

    # In the client's thread

    def rest(self, state: State) -> None:
        """Block until resume()."""
        with self._changed:
            self.state = state
            self._changed.notify_all()
            self._changed.wait_for(lambda: self.state is State.RUNNING or self._is_dismissed)

    def _main(self, connected: AbstractContextManager[Any]) -> None:
        functions = {"sql": self._sql, "block": self._block, "connect": self._connect, "request": request}
        self._names = self._names | functions | {"close_old_connections": close_old_connections}
        with connected:
            self.connection = connections["default"]
            self.connection.execute_wrappers.insert(0, self._before_statement)
            self._connect()
            self.rest(State.IDLE)
            while self.step is not None and not self._is_dismissed:
                self.outcome = self._try_briefly(self.step) if self.step.kind == "timeout" else self._try(self.step)
                self.rest(State.IDLE)
            while self.blocks:
                self._try(Step("rollback"))
            self.connection.close()

    def _before_statement(self, execute: Callable[..., Any], sql: str, *arguments: Any) -> Any:
        if self.step is not None and _STATEMENT.match(sql):
            self._statements += 1
            if self._statements > 1:
                self.rest(State.PAUSED if self.step.kind == "start" and self._statements == 2 else State.READY)
        return execute(sql, *arguments)

    def _try(self, step: Step) -> str:
        """Run the step. An error leaves the blocks that cannot continue after it, as it would in an application."""
        try:
            return self._run(step)
        except Exception as error:  # noqa: BLE001  (whatever it is, the other side must raise it as well)
            outcome = described(error)
            while self.blocks and (outcome == LOCKED or self.connection.needs_rollback):
                try:
                    self.blocks.pop().__exit__(type(error), error, None)
                except DatabaseError as another:
                    if described(another) != outcome:
                        return f"{outcome}, then {described(another)}"
            return outcome

    def _run(self, step: Step) -> str:
        if step.kind == "begin":
            block = eval(step.text, self._names)
            block.__enter__()
            self.blocks.append(block)
        elif step.kind == "commit":
            self.blocks.pop().__exit__(None, None, None)
        elif step.kind == "rollback":
            self.blocks.pop().__exit__(InterruptedError, InterruptedError(), None)
        elif (result := eval(step.text, self._names)) is not None:
            return repr(result)
        return "ok"

    def _try_briefly(self, step: Step) -> str:
        """Run the step on a connection with a short `timeout`. Load can only lengthen the time that is checked."""
        settings = self.connection.settings_dict
        options = settings["OPTIONS"]
        self.connection.close()
        settings["OPTIONS"] = {**options, "timeout": SHORT_TIMEOUT}
        began = time.monotonic()
        outcome = self._try(step)
        has_waited = time.monotonic() - began >= 0.9 * SHORT_TIMEOUT
        self.connection.close()
        settings["OPTIONS"] = options
        return f"{outcome}, {'after' if has_waited else 'before'} the timeout"

    # For the texts of steps

    def _connect(self, conn_max_age: int | None = None, **options: Any) -> None:
        """Make the next statement open a new connection, with these OPTIONS."""
        self.connection.close()
        self.connection.settings_dict.update(CONN_MAX_AGE=conn_max_age, OPTIONS={"timeout": WAIT_TIMEOUT, **options})

    def _sql(self, sql: str, *parameters: Any) -> Any:
        """The rows of a statement, or else their number and, if it inserted any, the last key."""
        with self.connection.cursor() as cursor:
            cursor.execute(sql, parameters)
            if cursor.description:
                return cursor.fetchall()
            has_inserted = sql.startswith("INSERT") and cursor.rowcount > 0
            return (cursor.rowcount, cursor.lastrowid) if has_inserted else cursor.rowcount

    @contextmanager
    def _block(self, begin: str) -> Iterator[None]:
        """An atomic() block whose transaction begins with this statement, as some applications arrange it."""
        with ExitStack() as stack:
            with mock.patch.object(self.connection, "_start_transaction_under_autocommit", partial(self._sql, begin)):
                stack.enter_context(transaction.atomic())
            yield


def request() -> None:
    """End one request and start the next."""
    signals.request_finished.send(sender=None)
    signals.request_started.send(sender=None, environ={})


def described(error: Exception) -> str:
    """What an application relies on: Django's class of the error, and its message up to the details."""
    kind = next(each for each in type(error).__mro__ if not each.__module__.startswith("raftlog"))
    return f"{kind.__name__}: {re.split('[:;,(]', str(error))[0].strip()}"
