"""The node component that vacuums this host's database, and runs the ANALYZE statements of other hosts."""

import logging
import threading
from collections.abc import Callable
from typing import Any, Final

from raftlog.apply.state_machine import DatabaseStateMachine
from raftlog.apply.transactions.write_set import UpkeepStatement
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.storage import SnapshotError
from raftlog.operations.status.sections import VacuumStatus
from raftlog.operations.vacuum import StartVacuum
from raftlog.raft.server.component import Component
from raftlog.raft.server.problems import Problem, ProblemCode
from raftlog.raft.server.server import RaftServer
from raftlog.snapshots.engine import snapshot_engine
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.node")

VACUUMING: Final = "its database is being vacuumed"


class Upkeep(Component):
    """A vacuum runs on the apply thread, which has to pause for it anyway. Statements run on the `upkeep` thread."""

    def __init__(self, service: RaftServer, machine: DatabaseStateMachine) -> None:
        super().__init__(service.state.raft.node_id, service.died)
        self._state = service.state
        self._machine = machine
        self._engine = snapshot_engine(machine.alias)
        self._lock = threading.Lock()  # guards the two fields below
        self._due: dict[UpkeepStatement, None] = {}  # in order. A node that catches up runs each only once
        self._vacuum: VacuumStatus | None = None  # the state of the latest vacuum; replaced as a whole
        machine.on_upkeep = self._add
        self.add_thread("upkeep", self._main)

    def status(self) -> dict[str, Any]:
        latest = self._vacuum
        is_running = latest is not None and not latest.is_over
        problem = Problem(ProblemCode.OTHER, f"{VACUUMING}, so it applies no entries meanwhile")
        return {"vacuum": latest, "problems": [problem] * is_running}

    # Vacuum

    @StartVacuum.handler
    def _start_vacuum(self, request: StartVacuum) -> None:
        if not self._machine.healthy:
            raise RaftlogError(f"it cannot apply {self._machine.last_error}. See `manage.py raft status`")
        with self._lock:
            if self._vacuum is None or self._vacuum.is_over:
                self._vacuum = VacuumStatus()
                self._machine.chores.append(self._run_vacuum)

    def _run_vacuum(self) -> None:
        self._state.prefer_other_leader("busy", VACUUMING)
        try:
            before, after, problem = self._engine.vacuum(self._machine.alias, self._on_progress)
            result = VacuumStatus(is_over=True, bytes_before=before, bytes=after, error=problem)
            fields = log_fields("database_vacuumed", node=self._node_id, bytes=after)
            logger.info("%s: vacuumed the database from %d to %d bytes", self._node_id, before, after, extra=fields)
        except (SnapshotError, OSError) as error:
            result = VacuumStatus(is_over=True, error=str(error))
        finally:
            self._state.prefer_other_leader("busy", "")
        self._vacuum = result

    def _on_progress(self, done: int, total: int) -> None:
        self._vacuum = VacuumStatus(done=done, total=total)
        self._raise_if_stopping()

    def _raise_if_stopping(self) -> None:
        if self.stopping.is_set():
            raise SnapshotError("the node is stopping")

    # Statements (PostgreSQL)

    def _add(self, statement: UpkeepStatement) -> None:
        if statement.origin != self._node_id:
            with self._lock:
                self._due[statement] = None
            self.wake()

    def _main(self, set_status: Callable[[str], None]) -> None:
        while not self.stopping.is_set():
            if not self._due:
                set_status("waiting for an ANALYZE or VACUUM of another host")
                self.wait_for_work()
                continue
            with self._lock:
                del self._due[statement := next(iter(self._due))]
            set_status(f"running {statement.sql}")
            try:
                self._engine.run_upkeep(self._machine.alias, statement, self._raise_if_stopping)
            except SnapshotError as error:
                logger.warning(
                    "%s: %s. Run the statement again, or leave the work to autovacuum",
                    self._node_id,
                    error,
                    extra=log_fields("upkeep_failed", node=self._node_id, reason=str(error)),
                )
