"""The registry of the functions that can be called as commands, by name.

`@command` in commands/decorator.py registers them and adds `propose()`. Every process loads this module for the system
checks, even in a project without commands, so loading it imports nothing else of the package.
"""

import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress

from django.apps import apps

lazy from raftlog.commands.cron import Cron
lazy from raftlog.commands.function import CommandFunction
lazy from raftlog.commands.values.value_type import ValueType


class Registry:
    """All commands of a process, by name. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # held to change the next two fields, but not to read them
        self._commands: dict[str, CommandFunction] = {}
        # Commands declared before the app registry was ready, whose default names are not known yet.
        self._unnamed: list[CommandFunction] = []
        self._only_schedules: list[CommandFunction] | None = None  # set by only_schedules()

    def add(self, command: CommandFunction) -> None:
        """Register a command. Raises TypeError if another function has the same name."""
        with self._lock:
            self._unnamed.append(command)
        if apps.apps_ready:
            self._name_all()

    def remove(self, command: CommandFunction) -> None:
        """Unregister a command, for tests."""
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

    def longest_time_limit(self) -> float:
        return max((command.time_limit for name in self.known() if (command := self.get(name))), default=0.0)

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
