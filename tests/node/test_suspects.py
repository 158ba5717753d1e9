"""A call fails only if the leader that has marked it dies while running it (rule: suspect calls)."""

import socket
import time
from contextlib import closing, suppress
from math import inf

import pytest
from django.db import connection
from msgspec.structs import replace

from raftlog.commands.context import EPOCH
from raftlog.commands.failures import decode_failure
from raftlog.commands.running.group import run_group
from raftlog.commands.scheduling import schedule_table
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.models import ScheduledCall, SuspectCall
from raftlog.node.worker import suspects
from raftlog.node.worker.deaths import Evidence, GetTermOfDeath, LeaderDeaths
from raftlog.raft.server.commands.calls import Call, CallBatch, Mark, Marking, Report
from raftlog.raft.server.node_request import answer_locally
from raftlog.raft.transport.client import NodeClient
from raftlog.utils import clock
from tests.apply.warehouse.commands import add_item
from tests.apply.warehouse.models import Item
from tests.commands.caller import group_sizes
from tests.commands.conftest import caller, leader
from tests.waiting import wait_until

__all__ = ["caller", "leader"]
pytestmark = pytest.mark.long("integration")

FORMER_TERM, TERM = -1, 1  # a OneNode has only term 1


class Killed(Exception):
    pass


class Leaders:
    """Successive leaders, which share one database and one data directory."""

    def __init__(self, node, directory):
        self.markings = []
        self._node = node
        self._directory = directory

    def _deaths(self, ask=None):
        return LeaderDeaths("a", self._directory, ask, pytest.fail)

    def _attempt(self, batch):
        self.markings.append(batch.marking)
        return self._node.worker.call(lambda: run_group("default", batch))

    def interrupt(self, calls, *, dies):
        """A leader marks the first call, and commits no result."""

        def attempt(batch):
            if batch.marking is not Marking.REMOVE:
                return self._attempt(batch)
            if dies:
                raise Killed
            return Report(problem="the leader has changed")

        with suppress(Killed):
            suspects.Suspects("a", self._deaths()).run(CallBatch(FORMER_TERM, self._node.log_time, calls), attempt)

    def finish(self, calls, ask=None):
        """The next leader runs the calls. By default, the former one has been restarted, and answers."""
        deaths = self._deaths(ask or (lambda *_: self._deaths().died_in_term(GetTermOfDeath())))
        running = suspects.Suspects("b", deaths)
        while calls:
            report = running.run(CallBatch(TERM, self._node.log_time, calls), self._attempt)
            assert not report.problem
            calls = report.calls + [call for call in calls[1:] if call.key not in report.durations]
            for mark in deaths._wanted:
                deaths._ask_about(mark)
        assert not SuspectCall.objects.exists()


@pytest.fixture
def leaders(leader, tmp_path, monkeypatch):
    monkeypatch.setattr(suspects, "MAX_ANSWER_WAIT", 0.0)
    with connection.schema_editor() as editor:
        editor.create_model(ScheduledCall)
        editor.create_model(SuspectCall)
    return Leaders(leader, tmp_path)


def calls_of(caller, names, *, is_suspect=True, deadline=inf, arrived_at=0.0):
    payloads = [caller.call(add_item, name=name) for name in names]
    return [Call(payload, deadline, arrived_at=arrived_at, is_suspect=is_suspect) for payload in payloads]


def names():
    return "".join(Item.objects.order_by("name").values_list("name", flat=True))


def be_silent(*arguments):
    raise NodeUnavailable("no answer")


def refuse(node_id, *arguments):
    with socket.create_server(("127.0.0.1", 0)) as unused:
        address = f"ws://127.0.0.1:{unused.getsockname()[1]}"
    with closing(NodeClient(address, [b"k" * 32], "test")) as client:
        return client.send(*arguments)


@pytest.mark.parametrize("ask", [None, refuse])
def test_only_the_call_that_was_running_fails(leaders, caller, ask):
    calls = calls_of(caller, "xyz")
    leaders.interrupt(calls, dies=True)
    leaders.finish([replace(call, is_suspect=False) for call in calls], ask)  # as after a further transfer
    assert add_item.name in str(decode_failure(caller.outcomes(calls[0].payload)[0].result))
    assert names() == "yz"


@pytest.mark.parametrize("ask", [None, be_silent])
def test_an_election_or_a_release_fails_no_call(leaders, caller, ask):
    calls = calls_of(caller, "xy")
    leaders.interrupt(calls, dies=False)
    leaders.finish(calls, ask)
    assert names() == "xy"


def test_a_leader_that_has_announced_its_stop_is_not_taken_for_dead(tmp_path):
    successor = LeaderDeaths("b", tmp_path, refuse, pytest.fail)
    stopping = LeaderDeaths(
        "a", tmp_path, lambda peer, notice, _: answer_locally(successor.handlers(), notice), pytest.fail
    )
    stopping.marked_terms.add(3)
    stopping.announce_stop(["b"])
    marks = [Mark("a", 3), Mark("a", 4)]
    for mark in marks:
        successor._ask_about(mark)
    assert [successor.evidence_for(mark) for mark in marks] == [Evidence.SURVIVED, Evidence.NOT_RUNNING]


def test_a_call_that_has_a_result_keeps_it(leaders, caller):
    (call,) = calls_of(caller, "x")
    result = caller.together(call.payload)
    leaders.interrupt([call], dies=True)
    leaders.finish([call])
    assert caller.together(call.payload) == result


def test_other_calls_are_not_marked(leaders, caller):
    leaders.finish(calls_of(caller, "xyz", is_suspect=False))
    assert leaders.markings == [Marking.READ, Marking.NONE]


@pytest.mark.parametrize(("waited", "sizes"), [(0, [1, 1, 1]), (100, [1, 2])])
def test_suspect_calls_run_alone_while_their_callers_have_time(leaders, leader, caller, waited, sizes):
    leaders.finish(calls_of(caller, "xyz", deadline=time.monotonic() + 200, arrived_at=time.monotonic() - waited))
    assert group_sizes(leader) == sizes


def test_a_scheduled_call_takes_the_longest_pause_and_is_then_kept_as_failed(leaders, leader):
    add_item.using(run_after=EPOCH).schedule(name="x")
    (call,) = schedule_table.due_calls("default", leader.log_time, 1)
    leaders.interrupt([replace(call, is_suspect=True)], dies=True)
    leaders.finish([call])
    leader.log_time += 300_000_000
    assert ScheduledCall.objects.values_list("run_after", "failed_at").get() == (leader.log_time, 0)

    calls = schedule_table.due_calls("default", leader.log_time, 1)
    leaders.interrupt(calls, dies=True)
    leaders.finish(calls)
    assert ScheduledCall.objects.get().failed_at


def test_only_a_leader_that_was_not_asked_to_take_over_suspects_calls(raft_cluster):
    cluster = raft_cluster(nodes=3)
    first = cluster.leader()
    cluster._nodes[first]._node.service.hand_over()
    wait_until(lambda: cluster.leader() != first)
    assert cluster._nodes[cluster.leader()]._node.service.state.proposals.calls.failover_at == -inf
    killed_at = clock.monotonic()
    cluster.kill_leader()
    assert cluster._nodes[cluster.leader()]._node.service.state.proposals.calls.failover_at > killed_at
