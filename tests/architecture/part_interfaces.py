"""Assigns each module that a part supplies to its extension point's Protocol, so that mypy checks the signatures."""

from raftlog.apps import SetupModule
from raftlog.backends.postgresql import components as postgresql_components
from raftlog.backends.postgresql import host_checks as postgresql_host_checks
from raftlog.backends.postgresql import status as postgresql_status
from raftlog.checks import ChecksModule
from raftlog.client.routing import GuardsModule
from raftlog.contrib.alerts import components as alerts_components
from raftlog.contrib.alerts import status as alerts_status
from raftlog.contrib.backups import checks as backups_checks
from raftlog.contrib.backups import components as backups_components
from raftlog.contrib.backups import history as backups_history
from raftlog.contrib.backups import host_checks as backups_host_checks
from raftlog.contrib.backups import metrics as backups_metrics
from raftlog.contrib.backups import status as backups_status
from raftlog.contrib.backups import summary as backups_summary
from raftlog.contrib.beside_default import checks as beside_default_checks
from raftlog.contrib.beside_default import components as beside_default_components
from raftlog.contrib.beside_default import guards as beside_default_guards
from raftlog.contrib.beside_default import setup as beside_default_setup
from raftlog.contrib.feed import components as feed_components
from raftlog.contrib.feed import testing as feed_testing
from raftlog.contrib.locks import testing as locks_testing
from raftlog.contrib.tasks import checks as tasks_checks
from raftlog.contrib.tasks import components as tasks_components
from raftlog.contrib.tasks import inline as tasks_inline
from raftlog.contrib.tasks import status as tasks_status
from raftlog.node.metrics import MetricsModule
from raftlog.operations.host_checks import HostChecksModule
from raftlog.operations.inspection.kept_entries import HistoryModule
from raftlog.operations.node_context import ComponentsModule
from raftlog.operations.status.extensions import StatusModule, SummaryModule
from raftlog.testing.inline import InlineModule
from raftlog.testing.isolation import TestingModule

checks: list[ChecksModule] = [backups_checks, beside_default_checks, tasks_checks]
components: list[ComponentsModule] = [
    postgresql_components,
    alerts_components,
    backups_components,
    beside_default_components,
    feed_components,
    tasks_components,
]
guards: list[GuardsModule] = [beside_default_guards]
history: list[HistoryModule] = [backups_history]
host_checks: list[HostChecksModule] = [postgresql_host_checks, backups_host_checks]
inline: list[InlineModule] = [tasks_inline]
metrics: list[MetricsModule] = [backups_metrics]
setup: list[SetupModule] = [beside_default_setup]
status: list[StatusModule] = [postgresql_status, alerts_status, backups_status, tasks_status]
summary: list[SummaryModule] = [backups_summary]
testing: list[TestingModule] = [feed_testing, locks_testing]
