"""What the core knows about a project with several databases: which models are replicated, and a part's guards."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from typing import Any, Final, Protocol

from django.db import router
from django.db.models import Model

from raftlog.conf import current_settings
from raftlog.conf.aliases import is_second_alias
from raftlog.parts import ExtensionPoint

# Whether no query of a site follows the routers' answers, so that a router need not check where the rows are.
is_routing_only: Final = ContextVar("raftlog_is_routing_only", default=False)


class GuardsModule(Protocol):
    def guard_statements(self, connection: Any) -> None:
        """Prepare a new wrapper of a raftlog ENGINE whose alias is not `default`."""

    def guard_transaction(self, connection: Any) -> None:
        """Prepare the transaction of such a wrapper, which has just connected."""

    def in_command(self, alias: str) -> AbstractContextManager[None]:
        """Mark the block as a command's function, which runs in a transaction on `alias`."""

    def defer_past_request(self, function: Callable[[], None]) -> bool:
        """Defer `function` until after any transaction that the part has opened around the caller.

        Return True if there is such a transaction.
        """


PART_GUARDS: Final = ExtensionPoint[GuardsModule]("guards")


@contextmanager
def routing_only() -> Iterator[None]:
    """Let the routers answer without checks, for migrations and for the system checks."""
    with is_routing_only.set(True):
        yield


def is_replicated(model: type[Model], *, for_write: bool = False) -> bool:
    """Return whether the model's table is in the replicated database.

    This asks only raftlog's router, because one of the project's own may need a tenant or count its calls. A project
    that lacks it routes the replicated models by itself. A query then asks as for a read, because a router may stop
    using its read replicas after db_for_write().
    """
    if ours := [each for each in router.routers if hasattr(each, "is_replicated")]:
        return any(each.is_replicated(model) for each in ours)
    return is_replicated_alias(router.db_for_write(model) if for_write else router.db_for_read(model))


def is_replicated_alias(alias: str) -> bool:
    replicated = current_settings().database
    return alias == replicated or is_second_alias(alias, replicated)
