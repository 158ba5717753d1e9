"""The functions that entries of the log can name: one for each pair of name and version.

client/command.py makes them with `@command`, and adds `propose()`.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from typing import Any

from django.apps import apps
from django.utils.module_loading import autodiscover_modules

from raftlog.exceptions import PayloadTooLarge
from raftlog.state_machine import failures
from raftlog.state_machine.commands import codec
from raftlog.state_machine.commands.arguments import Arguments
from raftlog.state_machine.commands.context import CommandContext
from raftlog.state_machine.commands.idempotency_key import IdempotencyName

Function = Callable[..., Any]


class CommandFunction:
    """A function that runs on every node, with the name and version under which entries call it."""

    def __init__(
        self,
        function: Function,
        *,
        name: str = "",
        version: int = 1,
        raises: Iterable[type[Exception]] = (),
        max_bytes: int | None = None,
        auto_idempotency_key: bool = True,
    ) -> None:
        if not isinstance(version, int) or version < 1:
            raise TypeError(f"@command {function.__qualname__}: version is {version!r}; count from 1")
        self.function = function
        self.version = version
        # Largest body, encoded; None: RAFTLOG["MAX_COMMAND_BYTES"]
        self.max_bytes = max_bytes
        # Whether raftlog.middleware.Idempotency gives it a key, made from that of the request (numbered_keys()).
        self.auto_idempotency_key = auto_idempotency_key
        self.arguments = Arguments(function)
        self.raises = failures.declare(raises, f"@command {function.__module__}.{function.__qualname__}")
        self._name = name  # if "", the first use of `name` sets it, alike in any thread. No other field changes
        self.__name__ = function.__name__
        self.__qualname__ = function.__qualname__
        self.__module__ = function.__module__
        self.__doc__ = function.__doc__
        self.__wrapped__ = function

    @property
    def name(self) -> str:
        """The name in the log: given, or the app's label (the module where there is no app) and the function's name."""
        if not self._name:
            app = apps.get_containing_app_config(self.__module__)
            self._name = f"{app.label if app else self.__module__}.{self.__name__}"
        return self._name

    def __repr__(self) -> str:
        return f"<Command {self.__module__}.{self.__qualname__} version {self.version}>"

    def __call__(self, ctx: CommandContext, /, *args: Any, **arguments: Any) -> Any:
        return self.function(ctx, *args, **arguments)

    def encode(self, arguments: dict[str, Any], max_bytes: int, key: IdempotencyName | None = None) -> bytes:
        """The body of an entry. `max_bytes` is the limit where the command has none of its own.

        Raises InvalidArguments, PayloadTooLarge.
        """
        complete = self.arguments.check(self.name, arguments)
        try:
            keyed = key.asking("command", self.name, complete) if key is not None else None
            body = codec.encode_command(self.name, self.version, complete, keyed)
        except codec.CannotEncode as error:
            path = error.path.removeprefix("[2]")
            raise codec.CannotEncode(f"{self.name}: argument {path}".rstrip(), error.reason) from None
        limit = self.max_bytes or max_bytes
        if len(body) > limit:
            raise PayloadTooLarge(
                f"{self.name}: the arguments take {len(body)} bytes, the limit is {limit}; "
                "propose it in parts, or raise RAFTLOG['MAX_COMMAND_BYTES'] or @command(max_bytes=…)"
            )
        return body


class Registry:
    """All commands of a process, by name and version. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # held for each change of both fields; readers do without it
        self._commands: dict[tuple[str, int], CommandFunction] = {}
        # Declared before Django's apps were loaded, so that their default names are not known yet.
        self._unnamed: list[CommandFunction] = []

    def add(self, command: CommandFunction) -> None:
        """Raises TypeError where another function has the same name and version."""
        with self._lock:
            self._unnamed.append(command)
        if apps.apps_ready:
            self._name_all()

    def remove(self, command: CommandFunction) -> None:
        """For tests."""
        self._name_all()
        with self._lock:
            self._commands.pop((command.name, command.version), None)

    def get(self, name: str, version: int) -> CommandFunction | None:
        if self._unnamed:
            self._name_all()
        return self._commands.get((name, version))

    def known(self) -> list[tuple[str, int]]:
        """(name, version) of every command that this process can apply, sorted."""
        self._name_all()
        return sorted(self._commands)

    def _name_all(self) -> None:
        with self._lock:
            while self._unnamed:
                command = self._unnamed[-1]
                other = self._commands.setdefault((command.name, command.version), command)
                self._unnamed.pop()  # only now: get() must find the command in one of the two fields
                if other is not command:
                    raise TypeError(
                        f"the command {command.name!r} version {command.version} is declared twice: by {other!r} and "
                        f"by {command!r}; rename one, or give it @command(name=…) or @command(version=…)"
                    )


registry = Registry()


def autodiscover() -> None:
    """Import the module `commands` of every installed app, as the admin does with `admin`."""
    autodiscover_modules("commands")
