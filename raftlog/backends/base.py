"""Parts that the DatabaseWrappers of both backends share (sqlite3/base.py, postgresql/base.py)."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from functools import cache
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured
from django.db.backends.base.base import BaseDatabaseWrapper

from raftlog.conf import MIB, load_settings
from raftlog.runtime import forks
from raftlog.state_machine.port import BackendPort

ISOLATION_LEVELS: Final = ("serializable", "snapshot")


class ReplicatedWrapper(BackendPort, BaseDatabaseWrapper):
    """One thread's connection to the replicated database of this host. A mixin for the stock wrapper."""

    captures = True
    apply_port_class: Any  # the vendor's ApplyPort

    def get_connection_params(self) -> dict[str, Any]:
        params: dict[str, Any] = super().get_connection_params()
        isolation = params.pop("isolation", "serializable")
        if isolation not in ISOLATION_LEVELS:
            raise ImproperlyConfigured(
                f"settings.DATABASES[{self.alias!r}]['OPTIONS']['isolation'] is {isolation!r}; "
                f"use one of {', '.join(map(repr, ISOLATION_LEVELS))}."
            )
        self._snapshot_isolation = isolation == "snapshot"
        return params

    @property
    def local_transaction(self) -> Any:
        """The BaseTransaction of the open raw connection. On PostgreSQL, that is the interceptor itself."""
        return self.connection.interceptor

    def connect(self) -> None:
        forks.notice()
        super().connect()

    def ensure_connection(self) -> None:
        forks.notice()
        super().ensure_connection()

    def close(self) -> None:
        forks.notice()
        super().close()

    @contextlib.contextmanager
    def applying(self) -> Iterator[Any]:
        port = self.open_apply_port()
        try:
            yield port
        finally:
            port.leave()

    def apply_port(self) -> Any:
        return self.open_apply_port()

    def open_apply_port(self) -> Any:
        """For applying() and apply_port(): a new port on this connection."""
        self.ensure_connection()
        return self.apply_port_class(self.local_transaction)

    def automatic_keys(self, table: str, count: int) -> list[int] | None:
        """Keys for rows that are about to be inserted; None: the database gives them."""
        self.ensure_connection()
        with self.wrap_database_errors:
            keys: list[int] | None = self.local_transaction.keys.take(table, count)
        return keys


@cache
def max_transaction_bytes() -> int:
    """The limit is read once for each process, since to read all settings takes as long as to open a connection."""
    try:
        return load_settings().max_transaction_bytes
    except ImproperlyConfigured:  # the system checks say what is wrong
        return 64 * MIB
