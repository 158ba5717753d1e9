"""Makes a `with` block cover the code that it appears to cover, in coroutine functions and in new threads."""

import functools
import inspect
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import Context, copy_context
from typing import Any, Final, cast

from asgiref.sync import iscoroutinefunction

VARIABLE_PREFIX: Final = "raftlog_"  # of the name of each of raftlog's context variables


class Block:
    """A context manager for one `with` statement, which can also decorate a function or a coroutine function."""

    def __init__(self, name: str, make: Callable[[], AbstractContextManager[None]]) -> None:
        self._name = name
        self._make = make
        self._manager = make()

    def __enter__(self) -> None:
        self._manager.__enter__()

    def __exit__(self, *exc_info: Any) -> None:
        self._manager.__exit__(*exc_info)

    def __call__[Function: Callable[..., Any]](self, function: Function) -> Function:
        refuse_generator(self._name, function)

        def wrapper(*args: Any, **kwargs: Any) -> Any:
            with self._make():
                return function(*args, **kwargs)

        async def async_wrapper(*args: Any, **kwargs: Any) -> Any:
            with self._make():
                return await function(*args, **kwargs)

        return cast("Function", functools.wraps(function)(async_wrapper if iscoroutinefunction(function) else wrapper))


def block[**Parameters](generator: Callable[Parameters, Iterator[None]]) -> Callable[Parameters, Block]:
    """Turn a generator function into a context manager that can also decorate a coroutine function.

    As a decorator, the result of contextmanager() would end the block before the coroutine has begun.
    """
    manager = contextmanager(generator)

    @functools.wraps(generator)
    def make(*args: Parameters.args, **kwargs: Parameters.kwargs) -> Block:
        return Block(f"{generator.__name__}()", lambda: manager(*args, **kwargs))

    return make


def refuse_generator(decorator: str, function: Callable[..., Any]) -> None:
    """Raise TypeError for a generator function, whose body would run only after the decorator's block has ended."""
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"{decorator} cannot decorate the generator {function!r}. Use it in a `with` block instead")


@functools.cache
def start_threads_outside_blocks() -> None:
    """Keep raftlog's context variables from new threads, which inherit all variables on free-threaded Python.

    A pool starts a thread during its first job. All later jobs would otherwise have that caller's actor, staleness and
    idempotency key. Python has no hook for this, and a thread cannot tell an inherited value from one that
    sync_to_async() has passed on purpose.
    """
    if not sys.flags.thread_inherit_context:
        return
    start = threading.Thread.start

    @functools.wraps(start)
    def start_outside_blocks(thread: threading.Thread) -> None:
        context = Context()
        for variable, value in copy_context().items():
            if not variable.name.startswith(VARIABLE_PREFIX):
                context.run(variable.set, value)
        context.run(start, thread)

    threading.Thread.start = start_outside_blocks  # type: ignore[method-assign,assignment]
