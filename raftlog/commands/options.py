"""A command together with options, as `Command.using()` returns it.

`propose()` and `schedule()` share no option, so each has a class of its own. A type checker can then reject a call that
would ignore an option.
"""

from collections.abc import Mapping
from datetime import timedelta
from typing import Any, Final, TypedDict, Unpack, cast

from asgiref.sync import sync_to_async

from raftlog.commands import propose as proposing
from raftlog.commands.function import CommandFunction
from raftlog.commands.idempotency.idempotency_key import IdempotencyName
from raftlog.commands.scheduling import schedule as scheduling
from raftlog.utils.durations import in_seconds


class ProposeOptions(TypedDict, total=False):
    """The options of `using()` that apply to `propose()`."""

    timeout: float | timedelta | None
    proposal_id: str
    idempotency_key: str | None
    idempotency_scope: str


class ScheduleOptions(TypedDict, total=False):
    """The options of `using()` that apply to `schedule()`."""

    run_after: scheduling.RunAfter | None
    schedule_key: str | None


PROPOSE_OPTIONS: Final = tuple(ProposeOptions.__annotations__)
SCHEDULE_OPTIONS: Final = tuple(ScheduleOptions.__annotations__)


class CommandToPropose[**P, R]:
    """A command with options for `propose()`. Immutable, and therefore thread-safe."""

    def __init__(self, command: CommandFunction, options: Mapping[str, Any]) -> None:
        _check_names(command, options, PROPOSE_OPTIONS)
        self._command = command
        self._options = options

    def using(self, **options: Unpack[ProposeOptions]) -> CommandToPropose[P, R]:
        """Return a copy in which these options are added or overridden."""
        return CommandToPropose(self._command, {**self._options, **options})

    def propose(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Replicate a call with these options, and return its result. See `Command.propose()`."""
        arguments = self._command.arguments.by_name(args, kwargs)
        return cast("R", proposing.propose(self._command, arguments, **self._keywords()))

    async def apropose(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Replicate a call with these options. This is the asynchronous version of `propose()`."""
        arguments = self._command.arguments.by_name(args, kwargs)
        return cast("R", await proposing.apropose(self._command, arguments, **self._keywords()))

    def _keywords(self) -> dict[str, Any]:
        """Return the options as propose.py takes them."""
        key = self._options.get("idempotency_key")
        scope = self._options.get("idempotency_scope", "")
        return {
            "timeout": in_seconds(self._options.get("timeout")),
            "proposal_id": self._options.get("proposal_id", ""),
            "key": None if key is None else IdempotencyName(scope, key),
        }


class CommandToSchedule[**P]:
    """A command with options for `schedule()`. Immutable, and therefore thread-safe."""

    def __init__(self, command: CommandFunction, options: Mapping[str, Any]) -> None:
        _check_names(command, options, SCHEDULE_OPTIONS)
        self._command = command
        self._options = options

    def using(self, **options: Unpack[ScheduleOptions]) -> CommandToSchedule[P]:
        """Return a copy in which these options are added or overridden."""
        return CommandToSchedule(self._command, {**self._options, **options})

    def schedule(self, /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Store a call with these options, for the leader to run once. See `Command.schedule()`."""
        arguments = self._command.arguments.by_name(args, kwargs)
        scheduling.schedule(self._command, arguments, self._options.get("run_after"), self._options.get("schedule_key"))

    async def aschedule(self, /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Store a call with these options. This is the asynchronous version of `schedule()`."""
        await sync_to_async(self.schedule)(*args, **kwargs)


def _check_names(command: CommandFunction, options: Mapping[str, Any], allowed: tuple[str, ...]) -> None:
    if any(name not in allowed for name in options):
        raise TypeError(
            f"{command.name}: using() got {', '.join(options)}. Pass only options of propose() "
            f"({', '.join(PROPOSE_OPTIONS)}), or only options of schedule() ({', '.join(SCHEDULE_OPTIONS)})"
        )
