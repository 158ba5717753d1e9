"""A declared command: its function and options, and how its calls and results are encoded."""

import functools
from collections.abc import Callable, Iterable
from datetime import timedelta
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
from raftlog.commands.values.size import least_size
from raftlog.commands.values.value_type import encode_result
from raftlog.exceptions import PayloadTooLarge
from raftlog.utils.durations import in_seconds

MAX_RESULT_BYTES: Final = 1 << 20  # every host stores a result until its caller has acknowledged the result
_SPLIT = "split it into smaller commands, or raise RAFTLOG['MAX_COMMAND_BYTES'] or @command(max_bytes=…)"
# Seconds. This is below SQLite's default `timeout`, so that a write outlasts a command that never ends.
DEFAULT_TIME_LIMIT: Final = 3.0
MAX_TIME_LIMIT: Final = 3_600.0

type Function = Callable[..., Any]


class CommandFunction:
    """A function that the leader's worker runs, with the name that identifies it in a call."""

    def __init__(
        self,
        function: Function,
        *,
        takes_context: bool = False,
        name: str = "",
        raises: Iterable[type[Exception]] = (),
        time_limit: float | timedelta = DEFAULT_TIME_LIMIT,
        max_bytes: int | None = None,
        cron: str | None = None,
        time_zone: str | None = None,
    ) -> None:
        time_limit = in_seconds(time_limit)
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
        """The middleware chain for this command's calls. Raises ImproperlyConfigured."""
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
        """Pickle the command by name, like a function, so that a process pool can be given `buy.propose`."""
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
        limit = self.max_bytes or max_bytes
        if (size := least_size(arguments, limit)) > limit:
            raise PayloadTooLarge(
                f"{self.name}: the arguments take at least {size} bytes, the limit is {limit}; {_SPLIT}"
            )
        checked = self.arguments.check(self.name, arguments)
        captured = captured or capture(self.middleware)
        keyed = None
        if key is not None:
            key = key.within(captured.key_namespace)
            keyed = key.asking("command", self.name, without_defaults(self.arguments.parameters, checked))
        body = codec.encode_command(self.name, checked, keyed, captured.values, captured.required)
        if len(body) > limit:
            raise PayloadTooLarge(
                f"{self.name}: the arguments take {len(body)} bytes with their context, the limit is {limit}; {_SPLIT}"
            )
        return body

    def encode_result(self, value: Any) -> bytes:
        """Encode what the function has returned, for decode_result(). Raises TypeError, or ValueError if too large."""
        if (size := least_size(value, MAX_RESULT_BYTES)) > MAX_RESULT_BYTES:
            raise ValueError(
                f"{self.name} returned at least {size} bytes, the limit is {MAX_RESULT_BYTES}; return less"
            )
        try:
            value = self.result_type.check(value)
        except codec.CannotEncode as error:
            raise TypeError(f"{self.name} returned a value that cannot be replicated: {error}") from None
        encoded = encode_result(self.name, value)
        if len(encoded) > MAX_RESULT_BYTES:
            raise ValueError(f"{self.name} returned {len(encoded)} bytes, the limit is {MAX_RESULT_BYTES}; return less")
        return encoded
