"""The registry of the functions that can be called as commands, by name.

`@command` in commands/decorator.py registers them and adds `propose()`.
"""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

from django.apps import apps
from django.conf import settings

from raftlog.commands import failures
from raftlog.commands.arguments import Arguments, annotated_type, signature_of, without_defaults
from raftlog.commands.cron import Cron, parse_cron
from raftlog.commands.idempotency.idempotency_key import IdempotencyName
from raftlog.commands.middleware import loading
from raftlog.commands.middleware.capturing import Captured, capture
from raftlog.commands.values import codec
from raftlog.commands.values.named import Mismatch
from raftlog.commands.values.value_type import ValueType, encode_result
from raftlog.exceptions import PayloadTooLarge

MAX_RESULT_BYTES: Final = 1 << 20  # every host stores a result until its caller has acknowledged the result
# Seconds. This is below SQLite's default `timeout`, so that a write outlasts a command that never ends.
DEFAULT_TIME_LIMIT: Final = 3.0
MAX_TIME_LIMIT: Final = 3_600.0

Function = Callable[..., Any]


class CommandFunction:
    """A function that the leader's worker runs, with the name that identifies it in a call."""

    def __init__(
        self,
        function: Function,
        *,
        takes_context: bool = False,
        name: str = "",
        raises: Iterable[type[Exception]] = (),
        time_limit: float = DEFAULT_TIME_LIMIT,
        max_bytes: int | None = None,
        cron: str | None = None,
        time_zone: str | None = None,
    ) -> None:
        if not isinstance(time_limit, int | float) or not 0 < time_limit <= MAX_TIME_LIMIT:
            raise TypeError(
                f"@command {function.__qualname__}: time_limit is {time_limit!r}; it must be above 0 and at most "
                f"{MAX_TIME_LIMIT:g} seconds"
            )
        self.function = function
        self.takes_context = takes_context
        self.time_limit = time_limit
        # The size limit of the encoded body, or None for RAFTLOG["MAX_COMMAND_BYTES"].
        self.max_bytes = max_bytes
        self.cron, self.time_zone = cron, time_zone
        self.arguments = Arguments(function, takes_context=takes_context)
        self.result_type = annotated_type(function, "the result", signature_of(function).return_annotation)
        self.raises = failures.declare(raises, f"@command {function.__module__}.{function.__qualname__}")
        self._name = name  # the only mutable field: if "", `name` fills the field in, with the same value in any thread
        functools.update_wrapper(self, function, updated=())  # type: ignore[arg-type]

    @property
    def name(self) -> str:
        """The name in the log. Defaults to the app label (or the module, outside an app) and the function name."""
        if not self._name:
            app = apps.get_containing_app_config(self.__module__)
            self._name = f"{app.label if app else self.__module__}.{self.function.__name__}"
        return self._name

    @property
    def is_internal(self) -> bool:
        """Whether this is one of raftlog's own commands."""
        return (self.__module__ or "").startswith("raftlog.")

    @property
    def middleware(self) -> loading.Chain:
        """Raises ImproperlyConfigured."""
        return loading.ACTOR_ONLY if self.is_internal else loading.configured()

    def parse_schedule(self) -> Cron | None:
        """Return the times of a periodic command. Raises ValueError with a clause that says what is wrong."""
        if self.cron is None:
            if self.time_zone is not None:
                raise ValueError("it has a time zone, but no expression")
            return None
        if self.arguments.required:
            raise ValueError(f"its argument {self.arguments.required[0]!r} has no default")
        return parse_cron(str(self.cron), str(self.time_zone or settings.TIME_ZONE))

    def __repr__(self) -> str:
        return f"<Command {self.__module__}.{self.function.__qualname__}>"

    def __reduce__(self) -> str:
        """Be pickled by name, like a function, so that a process pool can be given `buy.propose`."""
        return self.function.__qualname__

    def encode(
        self,
        arguments: dict[str, Any],
        max_bytes: int,
        key: IdempotencyName | None = None,
        captured: Captured | None = None,
    ) -> bytes:
        """Return the body of a call, with the context `captured`, or else with that of this thread.

        `max_bytes` applies unless the command has its own limit. Raises InvalidArguments, PayloadTooLarge, and
        TypeError for an annotation that cannot be resolved.
        """
        self.result_type.resolve()  # now, and not after the commit
        checked = self.arguments.check(self.name, arguments)
        captured = captured or capture(self.middleware)
        keyed = None
        if key is not None:
            key = key.within(captured.key_namespace)
            keyed = key.asking("command", self.name, without_defaults(self.arguments.parameters, checked))
        body = codec.encode_command(self.name, checked, keyed, captured.values, captured.required)
        limit = self.max_bytes or max_bytes
        if len(body) > limit:
            raise PayloadTooLarge(
                f"{self.name}: the arguments take {len(body)} bytes with their context, the limit is {limit}; "
                "split it into smaller commands, or raise RAFTLOG['MAX_COMMAND_BYTES'] or @command(max_bytes=…)"
            )
        return body

    def encode_result(self, value: Any) -> bytes:
        """Encode what the function has returned, for decode_result(). Raises TypeError, or ValueError if too large."""
        try:
            value = self.result_type.check(value)
        except codec.CannotEncode as error:
            raise TypeError(f"{self.name} returned a value that cannot be replicated: {error}") from None
        encoded = encode_result(self.name, value)
        if len(encoded) > MAX_RESULT_BYTES:
            raise ValueError(f"{self.name} returned {len(encoded)} bytes, the limit is {MAX_RESULT_BYTES}; return less")
        return encoded


class Registry:
    """All commands of a process, by name. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # held to change the next two fields, but not to read them
        self._commands: dict[str, CommandFunction] = {}
        # Commands declared before the app registry was ready, whose default names are not known yet.
        self._unnamed: list[CommandFunction] = []
        self._only_schedules: list[CommandFunction] | None = None  # set by only_schedules()

    def add(self, command: CommandFunction) -> None:
        """Raises TypeError if another function has the same name."""
        with self._lock:
            self._unnamed.append(command)
        if apps.apps_ready:
            self._name_all()

    def remove(self, command: CommandFunction) -> None:
        """For tests."""
        self._name_all()
        with self._lock:
            self._commands.pop(command.name, None)

    def get(self, name: str) -> CommandFunction | None:
        if self._unnamed:
            self._name_all()
        return self._commands.get(name)

    def known(self) -> list[str]:
        """Return the sorted names of the commands that this process has."""
        self._name_all()
        return sorted(self._commands)

    def schedules(self) -> dict[str, Cron]:
        """Return the schedules by the names of their commands, apart from invalid ones, which a check reports."""
        self._name_all()
        schedules = {}
        asked_for = self._only_schedules
        for command in list(self._commands.values()) if asked_for is None else asked_for:
            with suppress(ValueError):
                if cron := command.parse_schedule():
                    schedules[command.name] = cron
        return schedules

    @contextmanager
    def only_schedules(self, commands: Iterable[CommandFunction]) -> Iterator[None]:
        """Hide all other schedules from every thread, for a test. Raises ValueError unless each has a valid one."""
        commands = list(commands)
        for command in commands:
            if not isinstance(command, CommandFunction) or command.parse_schedule() is None:
                raise ValueError(f"schedules contains {command!r}, which is not a function with @command(cron=…)")
        before, self._only_schedules = self._only_schedules, commands
        try:
            yield
        finally:
            self._only_schedules = before

    def has_project_commands(self) -> bool:
        self._name_all()
        return not all(command.is_internal for command in list(self._commands.values()))

    def _name_all(self) -> None:
        with self._lock:
            while self._unnamed:
                command = self._unnamed[-1]
                other = self._commands.setdefault(command.name, command)
                self._unnamed.pop()  # last, so that get() always finds the command in one of the two fields
                if other is not command:
                    raise TypeError(
                        f"the command {command.name!r} is declared twice: by {other!r} and by {command!r}; rename one, "
                        "or give it @command(name=…)"
                    )


registry = Registry()
# The return annotations of the functions with `@idempotent`, by "module:name". Any thread may add or read an item.
idempotent_result_types: dict[str, ValueType] = {}


def decode_result(encoded: bytes, result_type: ValueType | None = None) -> Any:
    """Return the result of work that has committed. By default, its type is that of the function that it names.

    Raises TypeError if this process's code cannot restore the result.
    """
    result = codec.decode(encoded)
    if not isinstance(result, codec.TypedResult):
        return result
    committed = f"the call of {result.function!r} has committed, but"
    if result_type is None:
        command = registry.get(result.function)
        result_type = command.result_type if command else idempotent_result_types.get(result.function)
    if result_type is None:
        raise TypeError(f"{committed} this process lacks the code that describes its result. Do not repeat the call")
    try:
        return result_type.receive(result.value)
    except Mismatch as error:
        raise TypeError(
            f"{committed} this process has an annotation for the result that {error}. Do not repeat the call"
        ) from None
    except Exception as error:  # from `__post_init__()`, and the caller must not take it for the function's
        raise TypeError(f"{committed} its result cannot be restored: {error}. Do not repeat the call") from error
