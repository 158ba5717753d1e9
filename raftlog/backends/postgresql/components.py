"""The components that a node has only on PostgreSQL (parts.py)."""

from collections.abc import Iterator

from raftlog.backends.postgresql.primary.health import PrimaryProbe
from raftlog.backends.postgresql.primary.review import PrimaryReview
from raftlog.backends.postgresql.primary.supervisor import PrimarySupervisor
from raftlog.backends.postgresql.schema.index_builder import IndexBuilder
from raftlog.backends.postgresql.schema.role_survey import RoleSurvey
from raftlog.backends.postgresql.server_checks import inspection
from raftlog.backends.postgresql.server_checks.inspection import (
    DescribeServer,
    InspectionFailure,
    PublishedServer,
    ServerInfo,
    TryServers,
)
from raftlog.backends.postgresql.snapshot.lock_monitor import LockMonitor
from raftlog.conf import Settings
from raftlog.operations.node_context import NodeContext
from raftlog.raft.server.component import Component
from raftlog.raft.server.threads import OnDeath


def components(context: NodeContext) -> Iterator[Component]:
    settings, service, send = context.settings, context.service, context.peers.send
    yield ServerInspection(settings, service.died)
    if not context.has_database:
        return
    yield IndexBuilder(settings, service, send)
    yield RoleSurvey(settings, service, send)
    yield LockMonitor(settings, service.died)
    supervisor = PrimarySupervisor(settings, service, send)
    yield supervisor
    yield PrimaryProbe(settings, service, supervisor, context.send_to_member)
    yield PrimaryReview(service, supervisor, context.send_to_member)


class ServerInspection(Component):
    """Answers the requests of `raft check-host` about the members' servers."""

    def __init__(self, settings: Settings, on_death: OnDeath) -> None:
        super().__init__(settings.node_id, on_death)
        self._settings = settings

    @DescribeServer.handler
    def _describe(self, request: DescribeServer) -> PublishedServer:
        found = inspection.describe_own_server(self._settings, request.timeout)
        return PublishedServer(error=found.error) if isinstance(found, InspectionFailure) else found

    @TryServers.handler
    def _try(self, request: TryServers) -> dict[str, ServerInfo]:
        attempts = inspection.try_servers(self._settings, request.addresses, request.timeout)
        return {
            node_id: ServerInfo(error=found.error) if isinstance(found, InspectionFailure) else found
            for node_id, found in attempts.items()
        }
