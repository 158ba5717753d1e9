"""The system checks of tasks (parts.py)."""

import difflib
from collections.abc import Iterator
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from inspect import Parameter
from typing import Final
from uuid import UUID

from django.core.checks import CheckMessage
from django.core.exceptions import ImproperlyConfigured
from django.db import router
from django.utils.module_loading import import_string

from raftlog.checks import error
from raftlog.commands.function import CommandFunction
from raftlog.commands.registry import registry
from raftlog.commands.values import codec
from raftlog.commands.values.named import Mismatch, is_same
from raftlog.conf import Settings
from raftlog.contrib.tasks.decorator import policy_of, settling_tasks
from raftlog.contrib.tasks.requirements import APP, QUEUE_APP, task_model
from raftlog.contrib.tasks.settling import parameters_of

_SAMPLES: Final = {int: 1, float: 1.5, bool: True}
_JSON: Final = _SAMPLES | {str: "text", list: [], dict: {}}
_NOT_JSON: Final = (UUID(int=0), Decimal(), date.min, datetime.min, time.min, timedelta(), b"")


def find_problems(settings: Settings) -> Iterator[CheckMessage]:
    yield from _check_queue(settings)
    for path in sorted(settling_tasks):
        yield from _check_on_exhausted(path)


def _check_queue(settings: Settings) -> Iterator[CheckMessage]:
    """Yield E037 if the periodic command cannot reach the table of tasks."""
    try:
        model = task_model()
    except ImproperlyConfigured as reason:
        yield error("E037", str(reason), f"INSTALLED_APPS needs both {QUEUE_APP!r} and {APP!r}.")
        return
    if (alias := router.db_for_write(model)) != settings.database:
        message = f"The tasks are in DATABASES[{alias!r}], where the command of {APP} cannot retry them."
        hint = f"Add {model._meta.app_label!r} to `app_labels` in a subclass of raftlog.routers.ReplicatedRouter."
        yield error("E037", message, hint)


def _check_on_exhausted(path: str) -> Iterator[CheckMessage]:
    """Yield E038 if the task's `on_exhausted` command does not exist, or cannot take the task's arguments."""
    try:
        policy = policy_of(path)
    except LookupError:  # not a task, so no worker runs it
        return
    if policy is None:
        return
    name = policy.command_name()
    if (command := registry.get(name)) is None:
        closest = difflib.get_close_matches(name, registry.known(), n=1)
        hint = f"Did you mean {closest[0]!r}?" if closest else "Name it by its app's label and its function."
        yield error("E038", f"The on_exhausted of {path} is {name!r}, but no command has that name.", hint)
    elif problems := list(_mismatches(parameters_of(import_string(path)), command)):
        message = f"{name} is the on_exhausted of {path}, but {', and '.join(problems)}."
        yield error("E038", message, "Give the command the task's parameters, with the same names and JSON's types.")


def _mismatches(parameters: list[Parameter], command: CommandFunction) -> Iterator[str]:
    theirs = command.arguments.parameters
    for each in parameters:
        if each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD) or each.name not in theirs:
            yield f"does not take {str(each.replace(annotation=each.empty, default=each.empty))!r}"
        elif not _accepts_default(command, each):
            yield f"cannot take the default of {each.name!r}"
        elif kind := _refused_type(command, each):
            yield f"takes no {kind} for {each.name!r}"
    names = {each.name for each in parameters}
    yield from (f"requires {name!r}" for name in command.arguments.required if name not in names)


def _refused_type(command: CommandFunction, parameter: Parameter) -> str | None:
    """Return the name of the task parameter's type if the command would refuse its values, or else None.

    The check passes sample values. A refused sample string proves nothing if the command expects an enum or a Literal,
    but it does if the command expects a UUID or a date.
    """
    name = parameter.name
    is_scalar = any(_accepts(command, name, value) for value in _NOT_JSON)
    for kind, value in (_JSON if is_scalar else _SAMPLES).items():
        if parameter.annotation is kind:
            return None if _accepts(command, name, value) else kind.__name__
    return "JSON" if is_scalar and not any(_accepts(command, name, value) for value in _JSON.values()) else None


def _accepts_default(command: CommandFunction, parameter: Parameter) -> bool:
    name, default = parameter.name, parameter.default
    is_passed = default is not parameter.empty and not is_same(default, command.arguments.parameters[name].default)
    return not is_passed or _accepts(command, name, default)


def _accepts(command: CommandFunction, name: str, value: object) -> bool:
    """Return whether the command would accept this argument, once it is encoded as for an `on_exhausted` call."""
    try:
        stored = codec.decode_command(codec.encode_command(command.name, {name: value})).arguments[name]
        command.arguments.types[name].receive(stored)
    except codec.CannotEncode, Mismatch:
        return False
    return True
