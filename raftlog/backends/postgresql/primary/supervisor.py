"""Makes the leader's PostgreSQL server the primary, and watches over its transactions (rule: primary).

The log says which member is the primary, so this component only decides when to propose a change. The leader first asks
the old primary to let its transactions finish. An election therefore ends no transaction unless that host is gone.
"""

import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec
import psycopg
from django.db import connections

from raftlog.apply.metadata.applied import CURRENT_ROW
from raftlog.apply.transactions.table_schema import quoted
from raftlog.apply.transactions.versions import Recent, decode_recent
from raftlog.apply.transactions.write_set import CHANGES_PRIMARY, Abort, Primary, WriteSet, encode_write_set
from raftlog.backends.postgresql.connecting.connection_parameters import node_parameters, published_address
from raftlog.backends.postgresql.connecting.untraced import connect_untraced
from raftlog.backends.postgresql.connecting.watched_connection import WatchedConnection
from raftlog.backends.postgresql.gate.gate import Gate
from raftlog.backends.postgresql.own_objects.setup import own_schema
from raftlog.backends.postgresql.primary.requests import (
    DrainPrimary,
    GetPublishedAddress,
)
from raftlog.client.server_log import ServerLog
from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.status.sections import PrimaryStatus
from raftlog.raft.consensus.raft import Raft
from raftlog.raft.log.running import marked_as_running
from raftlog.raft.server.component import Component
from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.raft.server.node_request import (
    SendToPeer,
)
from raftlog.raft.server.server import RaftServer
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.node")


INTERVAL: Final = 0.25  # seconds between checks
SHORT_INTERVAL: Final = 0.01  # the same while a change of primary is under way
DRAIN_TIME: Final = 2.0  # seconds for which new transactions wait while open ones finish
DRAIN_PAUSE: Final = 1.0  # seconds in which they run again, before the next attempt
DRAIN_LIMIT: Final = 60.0  # seconds after which the open transactions are ended
ANSWER_TIME: Final = 0.3  # seconds in which a live primary acknowledges a new leader
SERVER_TIMEOUT: Final = 5.0  # seconds in which this host's server must answer
MAX_ABORTED: Final = 100  # transactions in one epoch. Every apply transaction writes their list


class _Finding(NamedTuple):
    reason: str
    epoch: int | None  # in which the server was the primary, if that matters


class FailingServers:
    """The members on whose database server a survey has found that a majority cannot commit (rule: primary health).

    While this host is among them, it is ineligible to lead. If the primary is among them, a new leader does not wait
    for the primary's transactions. Only the `primary-review` thread changes the record, and each change is atomic.
    """

    def __init__(self, node_id: str, state: ConsensusState) -> None:
        self._node_id = node_id
        self._state = state
        self._findings: dict[str, _Finding] = {}  # by node ID

    def record(self, node_id: str, reason: str, epoch: int | None = None) -> None:
        """Replace the finding about a member's server. The reason "" means that the server works again."""
        self._findings[node_id] = _Finding(reason, epoch)
        if node_id == self._node_id:
            self._state.prefer_other_leader("commits_fail", reason)

    def reason_of(self, node_id: str) -> str:
        """Return why a member's server counts as failing, or ""."""
        finding = self._findings.get(node_id)
        return "" if finding is None else finding.reason

    def has_failed(self, primary: Primary) -> bool:
        """Return whether a server was found failing in this epoch. It may have been repaired since an earlier one."""
        finding = self._findings.get(primary.node_id)
        return finding is not None and finding.epoch == primary.epoch


class PrimarySupervisor(Component):
    """The component that follows the primary in the log, and takes over that role when this node leads.

    The `primary` thread owns all fields but `failing_servers`. Other threads read `primary` without a lock.
    """

    # Without this thread, nothing would close a former primary's gate or resolve its prepared transactions, and this
    # node could lead without ever taking over. Once the node has stopped, the other members replace it.
    is_critical = True

    def __init__(self, settings: Settings, service: RaftServer, send: SendToPeer) -> None:
        super().__init__(settings.node_id, service.died)
        self.primary: Primary | None = None  # as of the last check
        self.failing_servers = FailingServers(settings.node_id, service.state)
        self._settings = settings
        self._service = service
        self._state = service.state
        self._send = send
        self._parameters = connections[settings.database].get_connection_params() | node_parameters()
        self._parameters |= {"cursor_factory": psycopg.Cursor, "connect_timeout": 2}
        self._address = published_address(settings.database)
        self._log = ServerLog(service, timeout=1.0)
        self._connection: WatchedConnection | None = None
        self._gate: Gate | None = None  # on that connection
        self._quoted_schema = ""  # the schema of raftlog's tables
        self._problem = ""
        self._ready_term = 0  # the last term in which this node was ready to take over
        self._ready_at = 0.0  # when that began
        self._drain_at = 0.0  # the earliest time for the next attempt to drain, because new transactions run in between
        self.add_thread("primary", self._main)

    @property
    def is_primary(self) -> bool:
        primary = self.primary  # another thread may replace it
        return primary is not None and primary.node_id == self._node_id

    def status(self) -> dict[str, Any]:
        primary = self.primary
        return {"primary": None if primary is None else PrimaryStatus(**msgspec.structs.asdict(primary))}

    def on_event(self) -> None:
        self.wake()

    def before_stop(self, timeout: float) -> None:
        """Wait until another member is the primary, because open transactions need this one."""
        deadline = clock.monotonic() + timeout
        if self.is_primary and not self._problem and self._service.best_successor():
            self._state.prefer_other_leader("busy", "it is stopping")
        reasons = self._state.reasons_not_to_lead
        while self.is_primary and clock.monotonic() < deadline and (reasons["busy"] or self._has_other_leader()):
            self.wake()
            clock.sleep(SHORT_INTERVAL)

    @GetPublishedAddress.handler
    def _published_address(self, request: GetPublishedAddress) -> str:
        return self._address

    @DrainPrimary.handler
    def _drain(self, request: DrainPrimary) -> bool:
        try:
            with self._connect() as connection:
                return Gate(connection).drain(DRAIN_TIME)
        except psycopg.Error:
            # This server is probably down, so the leader must not wait for its transactions. Ending the epoch is safe
            # either way, because it aborts those that remain.
            return True

    def _connect(self) -> WatchedConnection:
        return connect_untraced(WatchedConnection, **self._parameters)

    def _has_other_leader(self) -> bool:
        return self._state.raft.leader_id not in ("", self._node_id)

    def _main(self, set_status: Callable[[str], None]) -> None:
        with marked_as_running(self._settings.data_dir):
            self._check_until_stopped(set_status)

    def _check_until_stopped(self, set_status: Callable[[str], None]) -> None:
        try:
            while not self.stopping.is_set():
                set_status("checking this host's server")
                problem = ""
                is_urgent = False
                try:
                    is_urgent = self._check()
                except psycopg.Error as error:
                    problem = f"its database is unavailable: {str(error).strip()}"
                    self._disconnect()
                if bool(problem) != bool(self._problem):
                    self._state.prefer_other_leader("database_unavailable", problem)
                self._problem = problem
                set_status("waiting for a change of leader")
                self.wait_for_work(SHORT_INTERVAL if is_urgent else INTERVAL)
        finally:
            self._disconnect()

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None
            self._gate = None

    def _restart_timeout(self) -> None:
        if self._connection is not None:
            self._connection.expire_in(SERVER_TIMEOUT)

    def _ensure_connected(self) -> Gate:
        self._restart_timeout()
        if self._gate is None:
            self._connection = self._connect()
            self._restart_timeout()
            gate = Gate(self._connection)
            self._quoted_schema = quoted(own_schema(self._connection.cursor()))
            self._gate = gate
        return self._gate

    def _check(self) -> bool:
        """Follow the primary in the log, and take over if this node leads. Return whether it is about to change."""
        gate = self._ensure_connected()
        recent = self._refresh(gate)
        primary = recent.primary

        is_open = False  # whether transactions can begin on this host's server
        if primary is not None and self.is_primary:
            is_open = primary.address == self._address and gate.is_open(primary.epoch)
            self._abort_abandoned(gate)

        with self._state.monitor:
            raft = self._state.raft
            is_ready = _is_ready(raft)
            term = raft.current_term
            is_changing = bool(raft.leader_id) and (primary is None or raft.leader_id != primary.node_id)

        # A leader that is already the primary also needs one if its gate is closed or its address has changed, or to
        # empty the list of aborted transactions.
        needs_new_epoch = not is_open or len(recent.aborted) > MAX_ABORTED
        if is_ready and needs_new_epoch:
            self._take_over(primary, gate, term, is_open=is_open)
            return True
        return is_changing and self._state.raft.leadership is not None

    def _refresh(self, gate: Gate) -> Recent:
        """Update `primary` from what this host has applied, and return the versions that name it."""
        sql = f"SELECT versions FROM {self._quoted_schema}.raftlog_appliedindex {CURRENT_ROW}"
        ((versions,),) = gate.connection.execute(sql.encode())
        recent = decode_recent(versions)
        self.primary = recent.primary
        return recent

    def _abort_abandoned(self, gate: Gate) -> None:
        """Abort abandoned prepared transactions through the log, because their own entries may still be committed."""
        for gid in gate.abandoned(self._settings.proposal_timeout):
            self._propose(Abort(gid))

    def _take_over(self, primary: Primary | None, gate: Gate, term: int, *, is_open: bool) -> None:
        """Propose a new epoch on this host's server, unless the transactions of the current one need more time."""
        if self._ready_term != term:
            self._ready_term = term
            self._ready_at = clock.monotonic()
        if primary is None or self._is_drained(primary, gate, is_open=is_open):
            step = Primary(self._node_id, self._address, primary.epoch if primary else 0)
            if self._propose(step, CHANGES_PRIMARY):
                logger.info("%s is the primary", self._node_id, extra=log_fields("became_primary", node=self._node_id))

    def _is_drained(self, primary: Primary, gate: Gate, *, is_open: bool) -> bool:
        """Return whether the old epoch may end, because its transactions have finished or cannot."""
        now = clock.monotonic()
        if now < self._drain_at:
            return False
        if self.is_primary:
            is_drained = not is_open or gate.drain(DRAIN_TIME)
        elif not self._has_answered(primary.node_id):
            return now > self._ready_at + ANSWER_TIME
        else:
            is_drained = True
            with suppress(RaftlogError, OSError):
                is_drained = self._send(primary.node_id, DrainPrimary(), DRAIN_TIME + 1.0)
            # A primary on which commits fail may never finish its transactions, and nobody can write meanwhile.
            is_drained |= self.failing_servers.has_failed(primary) or now > self._ready_at + DRAIN_LIMIT
        self._drain_at = 0.0 if is_drained else clock.monotonic() + DRAIN_PAUSE
        return is_drained

    def _has_answered(self, node_id: str) -> bool:
        with self._state.monitor:
            progress = self._state.raft.progress.get(node_id)
            return progress is not None and progress.acked_round > 0

    def _propose(self, step: Primary | Abort, flags: int = 0) -> bool:
        """Commit a step. Return False if the outcome is unknown; the next check shows whether it is still needed."""
        write_set = WriteSet.of_steps([step], flags=flags)
        try:
            self._log.commit(write_set, encode_write_set(write_set))
        except RaftlogError:
            return False
        finally:
            self._restart_timeout()
        return True


def _is_ready(raft: Raft) -> bool:
    """Return whether this node leads, intends to stay, and has applied what earlier leaders have committed.

    Monitor: held.
    """
    leadership = raft.leadership
    return leadership is not None and not leadership.transfer_to and raft.last_applied >= leadership.first_own_index
