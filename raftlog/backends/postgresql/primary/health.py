"""Checks that this host can commit on the primary, and tells the leader if it cannot (rule: primary health)."""

import logging
from contextlib import suppress
from typing import Any, Final

from raftlog.apply.transactions.write_set import Primary
from raftlog.backends.postgresql.connecting import connection_parameters
from raftlog.backends.postgresql.gate.probe import TIMEOUT, Failure, try_commit
from raftlog.backends.postgresql.primary.requests import (
    ProbeServers,
    ReportCommitFailure,
)
from raftlog.backends.postgresql.primary.supervisor import PrimarySupervisor
from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.ask import PEER_TIMEOUT, in_parallel
from raftlog.operations.status.report import CommitFailure
from raftlog.raft.server.component import Component
from raftlog.raft.server.node_request import (
    SendToPeer,
)
from raftlog.raft.server.server import RaftServer
from raftlog.raft.server.threads import SetStatus
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.node")

INTERVAL: Final = 2.0  # seconds between probes
FAILING_INTERVAL: Final = 0.5  # the same after one has failed
GRACE_PERIOD: Final = 3.0  # seconds for which probes must fail without a break before that counts
SURVEY_TIMEOUT: Final = TIMEOUT + 0.5  # seconds after which a probe that the leader has requested counts as failed


class PrimaryProbe(Component):
    """The component that regularly tries to commit on the primary's server.

    The `primary-probe` thread owns all fields, which others read without a lock. `send` also reaches this node.
    """

    def __init__(
        self, settings: Settings, service: RaftServer, supervisor: PrimarySupervisor, send: SendToPeer
    ) -> None:
        super().__init__(settings.node_id, service.died)
        self._alias = settings.database
        self._state = service.state
        self._supervisor = supervisor
        self._send = send
        # What this host had applied when a probe last succeeded. A server that keeps up has long had that too.
        self._min_index = 0
        self._failing_since: float | None = None
        self._failure: CommitFailure | None = None  # once it has lasted for the grace period
        self.add_thread("primary-probe", self._main)

    def status(self) -> dict[str, Any]:
        failure = self._failure
        primary = self._supervisor.primary
        is_current = failure is not None and primary is not None and failure.server == primary.node_id
        return {"commit_failure": failure if is_current else None}

    @ProbeServers.handler
    def _probe_servers(self, request: ProbeServers) -> dict[str, str]:
        addresses = request.addresses
        found = in_parallel(lambda node_id: self._probe(node_id, addresses[node_id]), addresses, SURVEY_TIMEOUT)
        errors = {node_id: failure.text if failure else "" for node_id, failure in found.items()}
        return dict.fromkeys(addresses, f"no answer within {SURVEY_TIMEOUT:g} s") | errors

    def _probe(self, node_id: str, address: str) -> Failure | None:
        local_parameters = connection_parameters.application_parameters(self._alias)
        if node_id == self._node_id:
            # Bypass the pooler, because waiting in its queue while it is busy is not a failure.
            parameters = local_parameters | connection_parameters.direct_parameters()
        else:
            parameters = connection_parameters.parameters_for(local_parameters, address)
        return try_commit(parameters, self._min_index)

    def _main(self, set_status: SetStatus) -> None:
        probed = None
        while self.wait_for_work(INTERVAL if self._failing_since is None else FAILING_INTERVAL):
            set_status("probing the primary")
            primary = self._supervisor.primary
            if primary is None or len(self._state.raft.configuration.servers) < 2:
                self._failing_since = None
                self._failure = None
            else:
                if primary.node_id != probed:
                    probed = primary.node_id
                    self._failing_since = None
                    self._failure = None
                self._check(primary)
            set_status("waiting to probe the primary")

    def _check(self, primary: Primary) -> None:
        began_at = clock.monotonic()
        applied = self._state.raft.last_applied
        failure = self._probe(primary.node_id, primary.address)
        if failure is None:
            if self._failure is not None:
                fields = log_fields("commits_resumed", peer=primary.node_id)
                logger.info("this host can commit on the primary, %s, again", primary.node_id, extra=fields)
            self._min_index = applied
            self._failing_since = None
            self._failure = None
            return
        if self._failing_since is None:
            self._failing_since = began_at
        elif clock.monotonic() - self._failing_since >= GRACE_PERIOD:
            self._report(primary.node_id, failure)

    def _report(self, server: str, failure: Failure) -> None:
        if self._failure is None:
            logger.error(
                "this host cannot commit on the primary, %s: %s. Run `manage.py raft status`",
                server,
                failure.text,
                extra=log_fields("commits_fail", peer=server, about=failure.cause, reason=failure.text),
            )
        others_can_commit = True  # a host that cannot ask the leader must assume that it is the one at fault
        if leader_id := self._state.raft.leader_id:
            with suppress(RaftlogError, OSError):
                others_can_commit = self._send(leader_id, ReportCommitFailure(server), PEER_TIMEOUT)
        self._failure = CommitFailure(server, failure.cause, failure.text, others_can_commit)
