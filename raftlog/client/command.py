"""`@command` makes a function a command: an application proposes it, and every node runs it."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, overload

from raftlog.client import propose as proposing
from raftlog.state_machine.commands.idempotency_key import IdempotencyName
from raftlog.state_machine.commands.registry import CommandFunction, Function, registry


class Command(CommandFunction):
    """A function that runs on every node. Propose it, or call it directly with a context, in unit tests."""

    def with_options(
        self,
        *,
        timeout: float | None = None,
        proposal_id: str = "",
        idempotency_key: str | None = None,
        idempotency_scope: str = "",
    ) -> Bound:
        """The same command with options, such as `buy.with_options(timeout=2).propose(item_id=3)`.

        Args:
            timeout: seconds to wait for the result; by default the call waits RAFTLOG["PROPOSAL_TIMEOUT"] for the
                commit, and then for as long as this host takes to apply the command.
            proposal_id: the id of an earlier attempt whose outcome is unknown. The command is not applied twice.
            idempotency_key: 1 to 200 printable characters. A second proposal under the same key is not applied, from
                whichever process it comes. Its caller gets the recorded result.
            idempotency_scope: up to 200 characters. The same key in another scope is another key.

        Nothing is checked here. propose() raises InvalidArguments for a bad key, ValueError for a bad timeout or id.
        """
        key = IdempotencyName(idempotency_scope, idempotency_key) if idempotency_key is not None else None
        return Bound(self, timeout=timeout, proposal_id=proposal_id, key=key)

    def propose(self, /, **arguments: Any) -> Any:
        """Run on every node; returns the function's result once it is applied to this node's database."""
        return proposing.propose(self, arguments)

    async def apropose(self, /, **arguments: Any) -> Any:
        """As propose(), without blocking the event loop."""
        return await proposing.apropose(self, arguments)


class Bound:
    """A command with options. It never changes, so any thread may use it."""

    def __init__(self, command: Command, **options: Any) -> None:
        self._command = command
        self._options = options

    def propose(self, /, **arguments: Any) -> Any:
        return proposing.propose(self._command, arguments, **self._options)

    async def apropose(self, /, **arguments: Any) -> Any:
        return await proposing.apropose(self._command, arguments, **self._options)


@overload
def command(function: Function, /) -> Command: ...


@overload
def command(
    *,
    name: str = ...,
    version: int = ...,
    raises: Iterable[type[Exception]] = ...,
    max_bytes: int | None = ...,
    auto_idempotency_key: bool = ...,
) -> Callable[[Function], Command]: ...


def command(function: Function | None = None, /, **options: Any) -> Command | Callable[[Function], Command]:
    """Make a function a command, bare or as `@command(raises=[NotEnough])`.

    Args:
        name: its name in the log; by default "<app label>.<function>". Entries in the log call the function by it. So
            give the old name before you rename or move the function.
        version: raise it when arguments or effect change. Keep the old version as long as it may be in a log.
        raises: exceptions that are an outcome of the command. The caller gets them as they are.
        max_bytes: largest encoded arguments, in place of RAFTLOG["MAX_COMMAND_BYTES"].
        auto_idempotency_key: whether raftlog.middleware.Idempotency gives each proposal the request's key with a number. Then a
            repeated request gets the recorded result. Pass False where an answer holds for a moment, as for a lock.
    """

    def declare(function: Function) -> Command:
        made = Command(function, **options)
        registry.add(made)
        return made

    return declare if function is None else declare(function)
