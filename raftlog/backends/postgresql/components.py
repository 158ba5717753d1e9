"""The components that a node has only on PostgreSQL (parts.py)."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from raftlog.backends.postgresql.primary.health import PrimaryProbe
from raftlog.backends.postgresql.primary.review import PrimaryReview
from raftlog.backends.postgresql.primary.supervisor import PrimarySupervisor
from raftlog.backends.postgresql.schema.index_builder import IndexBuilder
from raftlog.backends.postgresql.schema.role_survey import RoleSurvey
from raftlog.backends.postgresql.server_checks import inspection
from raftlog.conf import Settings
from raftlog.operations.node_context import NodeContext
from raftlog.raft.server.component import Component, request
from raftlog.raft.server.threads import OnDeath


def components(context: NodeContext) -> Iterator[Component]:
    settings, service, ask_peer = context.settings, context.service, context.peers.ask
    yield ServerInspection(settings, service.died)
    if not context.has_database:
        return
    yield IndexBuilder(settings, service, ask_peer)
    yield RoleSurvey(settings, service, ask_peer)
    supervisor = PrimarySupervisor(settings, service, ask_peer)
    yield supervisor
    yield PrimaryProbe(settings, service, supervisor, context.ask_member)
    yield PrimaryReview(service, supervisor, context.ask_member)


class ServerInspection(Component):
    """Answers the requests of `raft check-host` about the members' servers."""

    def __init__(self, settings: Settings, on_death: OnDeath) -> None:
        super().__init__(settings.node_id, on_death)
        self._settings = settings

    @request(inspection.DESCRIBE_REQUEST)
    def _describe(self, arguments: dict[str, Any]) -> inspection.PublishedServer | inspection.InspectionFailure:
        return inspection.describe_own_server(self._settings, float(arguments["timeout"]))

    @request(inspection.TRY_REQUEST)
    def _try(self, arguments: dict[str, Any]) -> dict[str, inspection.Attempt]:
        return inspection.try_servers(self._settings, arguments["addresses"], float(arguments["timeout"]))
