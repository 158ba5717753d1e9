"""The class from which all command middleware derives."""

from abc import ABC, abstractmethod
from contextlib import AbstractContextManager
from typing import Any

from raftlog.commands.context import CommandContext


class CommandMiddleware(ABC):
    """Carries a part of the caller's context, such as its tenant, to a command and to its `on_commit()` hooks.

    List your subclasses in `RAFTLOG["COMMAND_MIDDLEWARE"]`, outermost first. One instance is shared by all threads.

    Attributes:
        name: The unique name by which the leader finds the middleware. It is stored in calls, so keep it stable.
        required: Whether a call fails with `CommandNotSupported` unless both its caller and the leader have the
            middleware. Otherwise such a call runs without it.
    """

    name: str = ""
    required: bool = False

    @abstractmethod
    def capture(self) -> Any:
        """Return the value to send with a call. `propose()` and `schedule()` call this, and raise what it raises.

        For an asynchronous caller, this runs in the thread of the caller's queries.

        Returns:
            Any value that a command could take for a parameter without an annotation. With None, the call runs without
                this middleware, unless it is `required`.
        """

    @abstractmethod
    def wrap(self, value: Any, context: CommandContext) -> AbstractContextManager[object]:
        """Return a context manager in which the command worker runs the function, inside the call's savepoint.

        The context manager must undo its changes to the thread and the process, also after an exception. If it raises,
        the call fails. It cannot suppress an exception. Like the function, it may run more than once for a call.

        Args:
            value: What `capture()` has returned.
            context: What the leader knows about the call, such as the command's name and the actor.
        """

    def wrap_hook(self, value: Any, context: CommandContext) -> AbstractContextManager[object]:
        """Return a context manager in which each hook runs. The default is `wrap()`.

        Hooks run in another thread, after the commit.
        """
        return self.wrap(value, context)

    def key_namespace(self) -> str:
        """Return the namespace of the calling code's idempotency keys and keys of scheduled calls, or `""` for none.

        Equal keys in different namespaces are unrelated. Return the current tenant, if you have tenants.
        """
        return ""
