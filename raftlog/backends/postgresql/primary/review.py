"""Moves leadership away from a host on whose server a majority cannot commit (rule: primary health).

When a member reports that it cannot commit (health.py), the leader has every voter probe every voter's server.
If its own fails for a majority and another's works for one, it hands over to that voter, which then makes itself the
primary (supervisor.py). The old leader stays ineligible until a majority can commit on its server again.
"""

import logging
from collections.abc import Collection
from math import inf
from typing import Any, Final, NamedTuple

from raftlog.backends.postgresql.primary.health import SURVEY_TIMEOUT
from raftlog.backends.postgresql.primary.requests import (
    GetPublishedAddress,
    NotePrimaryMove,
    ProbeServers,
    ReportCommitFailure,
)
from raftlog.backends.postgresql.primary.supervisor import PrimarySupervisor
from raftlog.operations.ask import PEER_TIMEOUT, in_parallel
from raftlog.raft.consensus.raft import Raft
from raftlog.raft.server.component import Component
from raftlog.raft.server.node_request import (
    SendToPeer,
)
from raftlog.raft.server.server import RaftServer
from raftlog.raft.server.threads import SetStatus
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.node")

PAUSE: Final = 1.0  # seconds between two surveys
RECHECK_INTERVAL: Final = 2.0  # seconds between surveys of this host's server while it is ineligible
RESULT_LIFETIME: Final = 10.0  # seconds for which a survey's result answers a report
FIRST_DELAY: Final = 60.0  # seconds; see MoveBackoff
LONGEST_DELAY: Final = 900.0


class MoveBackoff(NamedTuple):
    """Limits how often the primary moves, because a fault that the load causes follows it to each new host.

    The first two moves of a series are immediate. Each further one waits for twice as long as the last, starting with
    FIRST_DELAY. A series ends when no move was needed for FIRST_DELAY after one was allowed. Times are monotonic.
    """

    moves: int = 0  # in the current series
    moved_at: float = -inf

    @property
    def allowed_at(self) -> float:
        if self.moves < 2:
            return self.moved_at
        return self.moved_at + min(FIRST_DELAY * 2.0 ** min(self.moves - 2, 10), LONGEST_DELAY)

    def after_move(self, now: float) -> MoveBackoff:
        is_new_series = now > self.allowed_at + FIRST_DELAY
        return MoveBackoff(1 if is_new_series else self.moves + 1, now)


class Survey(NamedTuple):
    """The results of probes. `errors[server][voter]` is "" if that voter can commit there, and missing if unknown."""

    voters: Collection[str]
    errors: dict[str, dict[str, str]]

    def committers(self, server: str) -> list[str]:
        return [voter for voter, error in self.errors.get(server, {}).items() if not error]

    def can_serve(self, server: str) -> bool:
        return len(self.committers(server)) > len(self.voters) // 2

    def describe_failure(self, server: str) -> str:
        errors = self.errors.get(server, {})
        failing = sorted(set(self.voters) - set(self.committers(server)))
        reported = [errors[voter] for voter in failing if errors.get(voter)]
        reason = reported[0] if reported else "no answer"
        return f"{' and '.join(failing)} cannot commit on its database server: {reason}"


class PrimaryReview(Component):
    """Runs the `primary-review` thread. Each field is replaced atomically. `send` also reaches this node."""

    def __init__(self, service: RaftServer, supervisor: PrimarySupervisor, send: SendToPeer) -> None:
        super().__init__(service.state.raft.node_id, service.died)
        self._state = service.state
        self._supervisor = supervisor
        self._failing_servers = supervisor.failing_servers
        self._send = send
        self._backoff = MoveBackoff()
        self._last_commit_seen_at = -inf  # when a survey last found a voter that can commit on this host's server
        self._ineligible_until = -inf
        self.add_thread("primary-review", self._main)

    def status(self) -> dict[str, Any]:
        return {"parts": {"postgresql": {"server_failure": self._server_failure}}}

    @property
    def _server_failure(self) -> str:
        return self._failing_servers.reason_of(self._node_id)

    @ReportCommitFailure.handler
    def _receive_report(self, request: ReportCommitFailure) -> bool:
        # A late report about the previous primary must not deprive this one of its grace period.
        if request.server == self._node_id or not self._supervisor.is_primary:
            self.wake()
        return clock.monotonic() - self._last_commit_seen_at < RESULT_LIFETIME

    @NotePrimaryMove.handler
    def _note_move(self, request: NotePrimaryMove) -> None:
        self._backoff = MoveBackoff(request.moves, clock.monotonic())

    def _main(self, set_status: SetStatus) -> None:
        set_status("waiting for a report that commits fail")
        while self.wait_for_work(RECHECK_INTERVAL if self._server_failure else None):
            set_status("having the members probe the servers")
            if self._server_failure:
                self._recheck()
            elif self._state.raft.leadership is not None:
                self._review()
            set_status("waiting for a report that commits fail")
            self.stopping.wait(PAUSE)

    def _survey(self, servers: Collection[str]) -> Survey:
        """Have each voter that answers probe the database servers of these members."""
        voters = self._state.raft.configuration.voters
        addresses = in_parallel(
            lambda voter: self._send(voter, GetPublishedAddress(), PEER_TIMEOUT), voters, PEER_TIMEOUT
        )
        probe = ProbeServers({server: addresses[server] for server in servers if server in addresses})
        timeout = SURVEY_TIMEOUT + PEER_TIMEOUT
        answers = in_parallel(lambda voter: self._send(voter, probe, timeout), addresses, timeout)
        errors = {server: {voter: answer[server] for voter, answer in answers.items()} for server in probe.addresses}
        survey = Survey(voters, errors)
        self._last_commit_seen_at = clock.monotonic() if survey.committers(self._node_id) else -inf
        return survey

    def _review(self) -> None:
        """Hand over leadership if a majority cannot commit on this host's server, but can on another.

        All servers are probed at the same time, so that a stall of all hosts is not blamed on one.
        """
        primary = self._supervisor.primary
        survey = self._survey(self._state.raft.configuration.voters)
        if primary is not None and primary.node_id != self._node_id and not survey.can_serve(primary.node_id):
            # A new leader may still be waiting for that primary's transactions, which may never finish.
            self._failing_servers.record(primary.node_id, survey.describe_failure(primary.node_id), primary.epoch)
        if survey.can_serve(self._node_id) or clock.monotonic() < self._backoff.allowed_at:
            return
        reason = survey.describe_failure(self._node_id)
        successor = self._state.call_locked(lambda raft, now: _hand_over(raft, now, survey, reason))
        if not successor:
            return
        self._failing_servers.record(self._node_id, reason)
        logger.warning(
            "%s hands over to %s, because %s. Fix that server; `manage.py raft status` shows when it works again",
            self._node_id,
            successor,
            reason,
            extra=log_fields("primary_abandoned", node=self._node_id, peer=successor, reason=reason),
        )
        backoff = self._backoff.after_move(clock.monotonic())
        priority_of = self._state.raft.configuration.priority_of
        if any(priority_of(voter) < priority_of(self._node_id) for voter in survey.voters):
            # Its priority would bring leadership back as soon as the server has recovered, and the load with it.
            self._ineligible_until = backoff.allowed_at + FIRST_DELAY
        notice = NotePrimaryMove(backoff.moves)
        in_parallel(lambda voter: self._send(voter, notice, PEER_TIMEOUT), survey.voters, PEER_TIMEOUT)

    def _recheck(self) -> None:
        """Make this node eligible to lead again once a majority can commit on its server and any delay has passed."""
        survey = self._survey([self._node_id])
        if not survey.can_serve(self._node_id):
            reason = survey.describe_failure(self._node_id)
        elif (seconds := self._ineligible_until - clock.monotonic()) > 0:
            reason = f"its database server must work for {seconds:.0f} s more"
        else:
            reason = ""
        self._failing_servers.record(self._node_id, reason)


def _hand_over(raft: Raft, now: float, survey: Survey, reason: str) -> str:
    """Start a transfer to the voter on whose server the most can commit, and return it, or "". Monitor: held."""
    if raft.leadership is None or raft.leadership.transfer_to:
        return ""
    counts = {server: len(survey.committers(server)) for server in survey.errors if survey.can_serve(server)}
    for count in sorted(set(counts.values()), reverse=True):
        if successor := raft.best_successor(now, [server for server in counts if counts[server] == count]):
            raft.transfer_leadership(successor, now, reason)
            return successor
    return ""
