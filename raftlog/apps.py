"""The app configuration. `ready()` must not start threads, because it runs in every management command."""

from types import ModuleType
from typing import TYPE_CHECKING, Final, Protocol

from django.apps import AppConfig
from django.db import connections
from django.db.models.signals import pre_migrate

from raftlog.client.loaded_release import note_loaded_release
from raftlog.conf import query_caches
from raftlog.conf.platforms import IS_WINDOWS, require_unix
from raftlog.parts import ExtensionPoint

if TYPE_CHECKING:
    from raftlog.raft.server.ports import Proposer


class SetupModule(Protocol):
    def install(self) -> None:
        """Install the part's hooks. This is called once the apps are ready."""


PART_SETUP: Final = ExtensionPoint[SetupModule]("setup")


class RaftlogConfig(AppConfig):
    name = "raftlog"
    verbose_name = "Raft"
    default_auto_field = "django.db.models.BigAutoField"

    def __init__(self, app_name: str, app_module: ModuleType | None) -> None:
        super().__init__(app_name, app_module)
        query_caches.exclude_app(self.label)

    def ready(self) -> None:
        from raftlog import conf
        from raftlog.backends import migrate_keys
        from raftlog.backends.migration_records import record_with_migrations
        from raftlog.backends.offline import let_checks_read_locally
        from raftlog.checks import (
            command_middleware,  # noqa: F401  (registers them)
            commands,  # noqa: F401  (registers them)
            packages,  # noqa: F401  (registers them)
        )
        from raftlog.client import in_flight, propose
        from raftlog.client.data_migrations import track_data_migrations
        from raftlog.commands import discovery
        from raftlog.django_internals.management import call_before_serving
        from raftlog.utils import blocks, forks, loggers

        self.project_databases = dict(connections.settings)  # before a test replaces any
        loggers.keep_enabled()
        blocks.start_threads_outside_blocks()
        conf.hide_from_error_reports()
        propose.set_proposer_factory(_local_proposer, is_real=True)
        forks.imports_first.add("raftlog.node.local_proposer")
        discovery.autodiscover()
        let_checks_read_locally()
        if not IS_WINDOWS:
            call_before_serving(_prepare_runserver)
            in_flight.track_requests()
            note_loaded_release()
        pre_migrate.connect(record_with_migrations, sender=self)
        pre_migrate.connect(track_data_migrations, sender=self)
        pre_migrate.connect(migrate_keys.begin, sender=self)
        for module in PART_SETUP.modules():
            module.install()


def _prepare_runserver() -> None:
    from raftlog.node import reminders, runserver

    reminders.before_serving()
    runserver.require_node()
    runserver.run_scheduled_calls()


def _local_proposer() -> Proposer:
    require_unix()
    # Imported on the first proposal, because most management commands make none and need no sockets.
    from raftlog.node.local_proposer import local_proposer

    return local_proposer()
