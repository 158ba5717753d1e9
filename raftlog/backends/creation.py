"""Isolates a project's tests from its cluster.

Transactions and commands are applied immediately by the connection that makes them, so tests need no node. RAFTLOG is
changed to describe a single node with a temporary data directory, so that a view or management command under test
cannot reach the real node, the node's peers or files.
"""

import secrets
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any, override

from django.conf import settings
from django.db.backends.base.creation import BaseDatabaseCreation
from django.utils.module_loading import import_string

from raftlog.client.node_log import log_replaced
from raftlog.client.propose import proposing_to, refuse_node, set_proposer_factory
from raftlog.client.transaction_log import InlineLog
from raftlog.conf import absorb_environment, current_settings, forget_settings
from raftlog.conf.platforms import require_unix

# The settings that would let a test reach the real cluster.
_CLUSTER_SETTINGS = ("MEMBERS", "DIRECT_CONNECTION", "PUBLISHED_CONNECTION")
# Alias of a test database -> the cleanup that ends its isolation.
_isolated: dict[str, ExitStack] = {}


def is_test_database(alias: str) -> bool:
    return alias in _isolated


class InlineTestDatabases(BaseDatabaseCreation):
    """A mixin for the stock DatabaseCreation of either vendor."""

    @override
    def create_test_db(self, *args: Any, **kwargs: Any) -> str:
        self.isolate()
        return super().create_test_db(*args, **kwargs)

    @override
    def set_as_test_mirror(self, primary_settings_dict: Any) -> None:
        self.isolate()
        super().set_as_test_mirror(primary_settings_dict)

    @override
    def setup_worker_connection(self, _worker_id: int) -> None:
        self.isolate()  # a spawned worker inherits nothing
        super().setup_worker_connection(_worker_id)

    @override
    def destroy_test_db(
        self, old_database_name: str | None = None, verbosity: int = 1, keepdb: bool = False, suffix: str | None = None
    ) -> None:
        super().destroy_test_db(old_database_name, verbosity, keepdb, suffix)
        # The alias points at the real database again, where an inline commit would bypass the log.
        if old_database_name is not None and suffix is None and is_test_database(self.connection.alias):
            _isolated.pop(self.connection.alias).close()

    def isolate(self) -> None:
        require_unix()
        alias = self.connection.alias
        if is_test_database(alias):
            return
        self.connection.close()  # code that ran at import may have connected to the real database
        stack = ExitStack()
        _isolated[alias] = stack
        stack.enter_context(log_replaced(alias, InlineLog()))
        if alias != current_settings().database:
            return
        # This stays in effect after the test database is gone, for example when a lock is released at exit.
        set_proposer_factory(refuse_node)
        stack.enter_context(import_string("raftlog.testing.isolation.stopping_after_each_test")())
        inline = import_string("raftlog.testing.inline.DefaultInline")(alias)
        stack.enter_context(proposing_to(inline, inline=inline))
        stack.enter_context(inline.worker)
        real = {key: value for key, value in absorb_environment().items() if key not in _CLUSTER_SETTINGS}
        settings.RAFTLOG = real | {
            "ADDRESS": "ws://127.0.0.1:1",  # nothing listens on this port
            "DATA_DIR": Path(tempfile.gettempdir(), f"raftlog-test-{secrets.token_hex(8)}"),
        }
        forget_settings()
