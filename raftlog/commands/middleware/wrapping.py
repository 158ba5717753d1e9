"""Runs command middleware in the worker (rule: caller's context)."""

import dataclasses
from contextlib import AbstractContextManager, ExitStack
from types import TracebackType

from raftlog.commands.context import CommandContext
from raftlog.commands.middleware.loading import Chain
from raftlog.commands.values.codec import CommandBody
from raftlog.exceptions import CommandNotSupported


def check_required(chain: Chain, body: CommandBody) -> None:
    """Raise CommandNotSupported if only the caller or only the leader has a required middleware."""
    for name in body.required:
        if not any(middleware.name == name for middleware in chain):
            raise CommandNotSupported(
                f"the leader lacks the command middleware {name!r}, which this call of {body.name!r} requires. Nothing "
                "was done. Try again once it is in the leader's RAFTLOG['COMMAND_MIDDLEWARE']"
            )
    for middleware in chain:
        if middleware.required and middleware.name not in body.context:
            raise CommandNotSupported(
                f"the leader requires the command middleware {middleware.name!r}, which the caller of {body.name!r} "
                "lacked. Nothing was done. Add it to the caller's RAFTLOG['COMMAND_MIDDLEWARE'], and make a new call"
            )


class CallerContext:
    """Enters the middleware for which a call has values. The `with` statement gets `context`, with the call's actor.

    No middleware can suppress an exception, because that would commit half of the function's changes.
    """

    def __init__(self, chain: Chain, body: CommandBody, context: CommandContext, *, is_hook: bool = False) -> None:
        self._chain = chain
        self._values = body.context
        actor = body.actor
        self._context = context if actor is None else dataclasses.replace(context, actor=actor)
        self._is_hook = is_hook
        self._stack = ExitStack()

    def __enter__(self) -> CommandContext:
        try:
            for middleware in self._chain:
                if middleware.name in self._values:
                    wrap = middleware.wrap_hook if self._is_hook else middleware.wrap
                    self._enter(wrap(self._values[middleware.name], self._context))
        except BaseException as error:
            self.__exit__(type(error), error, error.__traceback__)
            raise
        return self._context

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._stack.__exit__(kind, error, traceback)

    def _enter(self, manager: AbstractContextManager[object]) -> None:
        def exit_without_suppressing(
            kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
        ) -> None:
            manager.__exit__(kind, error, traceback)

        manager.__enter__()
        self._stack.push(exit_without_suppressing)
