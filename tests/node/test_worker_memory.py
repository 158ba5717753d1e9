"""The node ends a worker before its container runs out of memory (rule: suspect calls)."""

import sys
import time
from contextlib import closing
from multiprocessing.connection import Connection
from types import SimpleNamespace

import msgspec
import pytest

from raftlog import parts
from raftlog.commands.failures import decode_failure
from raftlog.commands.values import codec
from raftlog.models import ScheduledCall
from raftlog.node.worker import child, dispatcher, fork_server, memory
from raftlog.node.worker.in_process import InProcessWorker
from raftlog.node.worker.process import ProcessWorker
from raftlog.node.worker.progress import RunningCall
from raftlog.raft.consensus.entries import COMMAND, HEADER_BYTES, NO_SESSION, client_payload
from raftlog.raft.server.commands.call_queue import CallQueue
from raftlog.raft.server.commands.calls import Call, CallBatch, Report
from raftlog.utils import clock
from tests.apply.warehouse.commands import add_item
from tests.node.workers import CALL, MIB, full_container
from tests.waiting import wait_until


@pytest.mark.parametrize(
    ("group", "files", "expected"),
    [
        ("0::/", {"memory.max": 500}, 500),
        ("0::/", {"memory.max": "max"}, None),
        ("0::/pod/node", {"pod/node/memory.max": 900, "pod/memory.max": 700}, 700),
        ("4:memory:/docker/1f\n0::/", {"memory/memory.limit_in_bytes": 300}, 300),
        ("4:memory:/", {"memory/memory.limit_in_bytes": 9223372036854771712}, None),
    ],
)
def test_the_lowest_limit_is_found(tmp_path, monkeypatch, group, files, expected):
    for name, text in (files | {"self/cgroup": group}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    monkeypatch.setattr(memory, "PROC", tmp_path)
    monkeypatch.setattr(memory, "CGROUPS", tmp_path)
    limit = memory.find_limit()
    assert (limit and limit.size) == expected


@pytest.mark.parametrize(("worker", "others", "is_excess"), [(50, 20, False), (50, 40, True), (5, 94, False)])
def test_a_worker_may_have_most_of_what_other_processes_leave(tmp_path, worker, others, is_excess):
    limit = full_container(tmp_path, worker + others)
    assert bool(limit.describe_excess(worker * MIB, memory.KILL_SHARE)) == is_excess


@pytest.mark.long("clusters")
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has cgroups")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("is_in_commit", [False, True])
def test_a_leak_replaces_the_worker_and_a_call_that_takes_too_much_fails(tmp_path, monkeypatch, is_in_commit):
    def allocate(settings, progress, descriptors):
        channel = Connection(descriptors[0])
        batch = msgspec.msgpack.decode(channel.recv_bytes(), type=CallBatch)
        progress.running = None if is_in_commit else RunningCall(CALL.key, clock.monotonic(), 20.0)
        _allocated = b"x" * (67 if batch.term == 1 else 90) * MIB
        if batch.term == 1:
            channel.send_bytes(msgspec.msgpack.encode(Report()))
        time.sleep(10)

    monkeypatch.setattr(child, "main", allocate)
    monkeypatch.setattr(fork_server, "close_database_connections", lambda: None)
    monkeypatch.setattr(memory, "find_limit", lambda: full_container(tmp_path, 0))
    with closing(ProcessWorker(SimpleNamespace(proposal_timeout=10))) as worker:
        assert worker.run(CallBatch(1, 0, [CALL]), lambda: False) == Report()
        worker.tidy_up()
        (call,) = worker.run(CallBatch(2, 0, [CALL]), lambda: False).calls
        assert not call.failure  # the memory may have been that of an earlier call
        (call,) = worker.run(CallBatch(2, 0, [call]), lambda: False).calls
    assert "'shop.statement'" in str(decode_failure(call.failure))
    assert "may have 75 MiB of the container's 100 MiB" in str(decode_failure(call.failure))


@pytest.fixture
def exhausted_worker(tmp_path, monkeypatch):
    """A worker that exceeds its memory after 0.2 s of each batch."""

    def allocate(settings, progress, descriptors):
        time.sleep(0.2)
        _allocated = b"x" * 90 * MIB
        time.sleep(10)

    monkeypatch.setattr(child, "main", allocate)
    monkeypatch.setattr(fork_server, "close_database_connections", lambda: None)
    monkeypatch.setattr(memory, "find_limit", lambda: full_container(tmp_path, 0))
    with closing(ProcessWorker(SimpleNamespace(proposal_timeout=10))) as worker:
        yield worker


@pytest.mark.long("clusters")
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has cgroups")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
class TestCallsThatTakeTooMuch:
    @pytest.mark.parametrize("other", ["shop.buy", "raftlog_locks.renew"])
    def test_they_take_turns_with_other_commands(self, exhausted_worker, other):
        queue = CallQueue(parts.is_system_command)
        queue.command_of = lambda payload: codec.name_of_command(payload[HEADER_BYTES:])

        def schedule(number, command):
            call = Call(client_payload(COMMAND, NO_SESSION, number, 0, codec.encode_command(command, {})))
            queue.add_scheduled(call, clock.monotonic())

        def run_next_batch():
            calls = queue.take(clock.monotonic())
            report = exhausted_worker.run(CallBatch(1, 0, calls), lambda: False)
            queue.update(report, clock.monotonic())
            queue.answered(call.key for call in report.calls if call.failure)

        for number in range(12):
            schedule(number, "shop.statement")
        run_next_batch()
        run_next_batch()
        schedule(12, other)
        assert [queue.command_of(call.payload) for call in queue.take(clock.monotonic())] == [other]
        assert queue.measures.recent_seconds(clock.monotonic())["shop.statement"] > 0

    def test_a_scheduled_one_fails_even_right_after_an_outage(self, exhausted_worker, raft_cluster, monkeypatch):
        run_in_process = InProcessWorker.run
        outage = [Report(problem="the database is down")] * 2

        def run(worker, batch, may_extend):
            if outage:
                return outage.pop()
            if batch.calls[0].failure:
                return run_in_process(worker, batch, may_extend)
            return exhausted_worker.run(batch, may_extend)

        monkeypatch.setattr(dispatcher, "LAST_RETRY", 4 * dispatcher.FIRST_RETRY)
        monkeypatch.setattr(InProcessWorker, "run", run)
        raft_cluster(nodes=1)
        add_item.schedule(name="tea")
        wait_until(lambda: ScheduledCall.objects.get().failed_attempts, timeout=30)
