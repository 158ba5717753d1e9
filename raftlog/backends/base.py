"""The parts of DatabaseWrapper that both backends share (sqlite3/base.py, postgresql/base.py)."""

import contextlib
from collections.abc import Iterator
from functools import cache
from typing import Any, override

from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS
from django.db.backends.base.base import NO_DB_ALIAS, BaseDatabaseWrapper

from raftlog.apply.port import BackendPort, TransactionPort
from raftlog.backends.actor_cursor import UserLoadingCursor
from raftlog.backends.derived import combined
from raftlog.backends.transaction import BaseTransaction, State
from raftlog.client.actor import needs_user
from raftlog.client.in_command import in_command
from raftlog.client.routing import PART_GUARDS
from raftlog.conf import current_settings
from raftlog.conf.aliases import is_second_alias
from raftlog.conf.declaration import MIB
from raftlog.conf.platforms import require_unix
from raftlog.exceptions.database import NotReplicable, ReadNotConfirmed
from raftlog.utils import forks, staleness
from raftlog.utils.upstream import require

require(BaseDatabaseWrapper, "_prepare_cursor", "close_if_health_check_failed", "close_if_unusable_or_obsolete")

_OVERRIDDEN_CLASSES = (
    "SchemaEditorClass",
    "client_class",
    "creation_class",
    "features_class",
    "introspection_class",
    "ops_class",
)


class ReplicatedWrapper(BackendPort, BaseDatabaseWrapper):
    """Mixin for the stock wrapper: one thread's connection to this host's replicated database."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._guards = [] if self.alias in (DEFAULT_DB_ALIAS, NO_DB_ALIAS) else list(PART_GUARDS.modules())
        for guards in self._guards:
            guards.guard_statements(self)

    @override
    def __init_subclass__(cls) -> None:
        """Combine each class that a subclass replaces, such as `ops_class`, with raftlog's own (derived.py)."""
        super().__init_subclass__()
        for name in _OVERRIDDEN_CLASSES:
            for base in cls.__mro__[1:]:
                if issubclass(base, ReplicatedWrapper) and name in vars(base):
                    setattr(cls, name, combined(getattr(cls, name), getattr(base, name)))

    @property
    def local_transaction(self) -> BaseTransaction:
        """The transaction of the open raw connection."""
        raise NotImplementedError

    @override
    def connect(self) -> None:
        require_unix()
        forks.notice()
        try:
            super().connect()
        except ReadNotConfirmed:  # a receiver of connection_created has not finished, so the next use connects again
            self.close()
            raise
        if self.alias != NO_DB_ALIAS and not hasattr(self.connection, "interceptor"):
            unguarded, self.connection = self.connection, None
            unguarded.close()
            raise ImproperlyConfigured(
                f"The backend {self.settings_dict['ENGINE']} opens connections itself, so its writes would not be "
                "replicated. Its get_connection_params() and get_new_connection() must call super()."
            )
        for guards in self._guards:
            guards.guard_transaction(self)
        self._begin_work()

    # Connecting must not wait for a leader. The receivers of connection_created are the project's, so they do.

    @override
    def get_new_connection(self, conn_params: dict[str, Any]) -> Any:
        with staleness.local_reads():
            return super().get_new_connection(conn_params)

    @override
    def init_connection_state(self) -> None:
        with staleness.local_reads():
            super().init_connection_state()

    @override
    def close_if_unusable_or_obsolete(self) -> None:
        """Close the connection if Django would, and note that a new request or task begins (rule: fresh reads).

        Django calls this around each request, and task runners around each task.
        """
        with staleness.local_reads():  # it may probe the connection
            super().close_if_unusable_or_obsolete()
        self._begin_work()

    @override
    def close_if_health_check_failed(self) -> None:
        if self.health_check_enabled and not self.health_check_done:  # this runs before every query
            with staleness.local_reads():
                super().close_if_health_check_failed()

    def _begin_work(self) -> None:
        # Connections that are not replicated have no interceptor.
        if hasattr(self.connection, "interceptor"):
            self.local_transaction.starts_work = True

    @override
    def may_have_snapshot(self) -> bool:
        return self.connection is not None and self.local_transaction.state not in (State.IDLE, State.BEGUN)

    @override
    def has_conflicted(self) -> bool:
        return self.connection is not None and self.local_transaction.has_conflicted()

    @override
    def ensure_connection(self) -> None:
        forks.notice()
        # The second alias would miss the command's changes, and wait for its locks.
        if in_command.get() and is_second_alias(self.alias, replicated := current_settings().database):
            raise NotReplicable(f"a command cannot use the second alias {self.alias!r}: use {replicated!r}")
        super().ensure_connection()

    def _prepare_cursor(self, cursor: Any) -> Any:
        prepared = super()._prepare_cursor(cursor)  # type: ignore[misc]
        return UserLoadingCursor(prepared, self) if needs_user() else prepared

    @override
    def close(self) -> None:
        forks.notice()
        super().close()

    @contextlib.contextmanager
    @override
    def applying(self) -> Iterator[TransactionPort]:
        port = self.open_apply_port()
        try:
            yield port
        finally:
            with self.wrap_database_errors:
                port.leave()

    @override
    def apply_port(self) -> TransactionPort:
        return self.open_apply_port()

    def open_apply_port(self) -> TransactionPort:
        """Connect if necessary, and create an apply port on this connection, for applying() and apply_port()."""
        raise NotImplementedError


@cache
def max_transaction_bytes() -> int:
    """Return the limit on the size of a transaction.

    It is read once per process, because loading the settings takes as long as opening a connection.
    """
    try:
        return current_settings().max_transaction_bytes
    except ImproperlyConfigured:  # the system checks report the error
        return 8192 * MIB
