"""Known bugs against each part of the rule "commands run once": as `tests.simulation.sql.known_bugs`."""

from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

from msgspec.structs import replace

from raftlog.raft.consensus.entries import COMMAND
from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.raft.server.ports import FAILED
from raftlog.raft.server.proposals import Proposals
from tests.simulation.mutation import Patch, mutation
from tests.simulation.workload import configure_django


@mutation("resent-call-runs-again", "neither the worker nor apply looks up the session of a call", workload="sql")
def _resent_call_runs_again() -> list[Patch]:
    configure_django()
    from raftlog.apply.dispatch import Dispatcher
    from raftlog.commands.running import group

    def admit_group(self: Any, entry: Any, calls: Any) -> None:
        original(self, entry, replace(calls, calls=[]))
        self._calls = calls.calls

    original, sessions = Dispatcher._admit_group, SimpleNamespace(lookup=lambda *arguments: None)
    return [(group, "read_sessions", lambda *_: nullcontext(sessions)), (Dispatcher, "_admit_group", admit_group)]


@mutation("resent-call-not-proposed", "a call that a leader may have run is reported as not proposed", workload="sql")
def _resent_call_not_proposed() -> list[Patch]:
    def end(self: Proposals, keys: list[bytes], *arguments: Any) -> Any:
        for waiter in filter(None, map(self.waiters.get, keys)):
            if waiter.payload[0] == COMMAND:
                waiter.placements = 0
        return original(self, keys, *arguments)

    original = Proposals._end
    return [(Proposals, "_end", end)]


@mutation("deposed-worker-commits", "a group is applied in another term than its calls have seen", workload="sql")
def _deposed_worker_commits() -> list[Patch]:
    configure_django()
    from raftlog.apply.dispatch import Dispatcher

    original = Dispatcher._admit_group
    return [
        (Dispatcher, "_admit_group", lambda self, entry, group: original(self, entry, replace(group, term=entry.term)))
    ]


@mutation("time-before-arrival", "calls see the log time of the leader's previous batch", workload="sql")
def _time_before_arrival() -> list[Patch]:
    def take_calls(self: Any, now: float) -> Any:
        if (batch := original(self, now)) is None:
            return None
        before, self.time_of_batch = getattr(self, "time_of_batch", batch.log_time), batch.log_time
        return replace(batch, log_time=before)

    original = ConsensusState.take_calls
    return [(ConsensusState, "take_calls", take_calls)]


@mutation("failed-call-keeps-rows", "a call has no savepoint of its own", workload="sql")
def _failed_call_keeps_rows() -> list[Patch]:
    configure_django()
    from raftlog.commands.running import runner

    return [(runner, "_atomic_call", lambda alias, call: nullcontext())]


@mutation("failure-outlives-its-group", "a call keeps its exception although its group was rolled back", workload="sql")
def _failure_outlives_its_group() -> list[Patch]:
    configure_django()
    from raftlog.commands.running.group import Group

    reported: dict[bytes, bytes] = {}  # the key of a call -> its first failure

    def run_call(self: Any, call: Any, port: Any) -> None:
        if call.key in reported:
            self._record(call, FAILED, reported[call.key], port)
            return
        original(self, call, port)
        if self._records[-1].status == FAILED:
            reported[call.key] = self._records[-1].result

    original = Group._run_call
    return [(Group, "_run_call", run_call)]


@mutation("constraints-checked-for-group", "deferred constraints are checked only at the commit", workload="sql")
def _constraints_checked_for_group() -> list[Patch]:
    configure_django()
    from raftlog.backends.sqlite3.transaction.command_group import SQLiteGroup

    return [(SQLiteGroup, "end_call", lambda self, position: None)]


@mutation("hook-before-commit", "the hooks of a call run as soon as it has returned", workload="sql")
def _hook_before_commit() -> list[Patch]:
    configure_django()
    from raftlog.commands.running import group

    def run_call(*arguments: Any) -> Any:
        ended = original(*arguments)
        for hook in ended.hooks:
            hook.function()
        return ended._replace(hooks=[])

    original = group.run_call  # type: ignore[attr-defined]
    return [(group, "run_call", run_call)]


@mutation("key-recorded-apart", "a call's idempotency key is recorded only with the next call", workload="sql")
def _key_recorded_apart() -> list[Patch]:
    configure_django()
    from raftlog.commands.idempotency import idempotency_table
    from raftlog.commands.running import runner

    pending: dict[str, Any] = {}  # by alias

    def record(alias: str, *arguments: Any, **options: Any) -> None:
        earlier, pending[alias] = pending.get(alias), (arguments, options)
        if earlier is not None and idempotency_table.find(alias, earlier[0][0], 0) is None:
            idempotency_table.record(alias, *earlier[0], **earlier[1])

    return [(runner, "idempotency_table", SimpleNamespace(**vars(idempotency_table) | {"record": record}))]
