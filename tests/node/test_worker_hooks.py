"""The node lets a worker finish its hooks, or names those that are lost (rule: unfinished hooks)."""

import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from types import SimpleNamespace

import msgspec
import pytest

from raftlog.commands.failures import decode_failure
from raftlog.commands.running.hooks import Hook, hook_threads
from raftlog.exceptions import CommandTimedOut
from raftlog.node.worker import child, fork_server, memory, process
from raftlog.node.worker.progress import RunningCall
from raftlog.raft.server.commands.calls import CallBatch, Report
from raftlog.utils import clock
from tests.node.workers import CALL, MIB, full_container
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")]


def ignore_time_limit(progress, channel):
    signal.signal(child.TIME_LIMIT_SIGNAL, signal.SIG_IGN)  # as code in C does
    progress.running = RunningCall(CALL.key, clock.monotonic(), 0.001)
    time.sleep(60)


def stay_silent(progress, channel):
    time.sleep(60)


def ask_for_replacement(progress, channel):
    channel.send_bytes(msgspec.msgpack.encode(Report(is_last=True)))


def close_channel(progress, channel):
    channel.close()


def crash(progress, channel):
    os._exit(3)


def take_memory(progress, channel):
    progress.allocated = b"x" * 78 * MIB
    time.sleep(60)


@pytest.fixture
def run_beside_hook(tmp_path, monkeypatch):
    """Run a batch that does `mishap` to a worker whose hook waits for the file "release", and then creates "sent"."""

    def send_receipt():
        wait_until((tmp_path / "release").exists)
        (tmp_path / "sent").touch()

    def run(mishap):
        def serve(settings, progress, channel, watch):
            watch.stop()
            channel.recv_bytes()
            hook_threads.submit([Hook("shop.buy", send_receipt)])
            (tmp_path / "started").touch()
            mishap(progress, channel)
            hook_threads.wait(None)

        monkeypatch.setattr(child, "_serve", serve)
        with closing(process.ProcessWorker(SimpleNamespace(proposal_timeout=10, node_id="a"))) as worker:
            report = worker.run(CallBatch(1, 0, [CALL]), lambda: False)
            with worker.started():
                worker.tidy_up()
        return report

    monkeypatch.setattr(fork_server, "close_database_connections", lambda: None)
    monkeypatch.setattr(memory, "find_limit", lambda: full_container(tmp_path, 0))
    monkeypatch.setattr(process, "GRACE", 0.1)
    monkeypatch.setattr(process, "MAX_SILENCE", 1)
    monkeypatch.setattr(process, "MAX_REPLACED", 0)
    return run


@pytest.mark.parametrize("mishap", [ignore_time_limit, stay_silent, ask_for_replacement, close_channel, take_memory])
def test_a_hook_outlasts_what_happens_to_its_worker(run_beside_hook, tmp_path, caplog, mishap):
    def release_after_usual_limits():
        wait_until((tmp_path / "started").exists)
        limits_end_at = clock.monotonic() + process.MAX_SILENCE + process.GRACE
        wait_until(lambda: clock.monotonic() > limits_end_at)
        (tmp_path / "release").touch()

    with ThreadPoolExecutor(1) as pool:
        pool.submit(release_after_usual_limits)
        run_beside_hook(mishap)
    assert (tmp_path / "sent").exists()
    assert "shop.buy" not in caplog.text


def test_a_hook_that_outlasts_the_wait_is_logged_with_its_command(run_beside_hook, monkeypatch, caplog):
    monkeypatch.setattr(process, "HOOK_GRACE", 0.2)
    (call,) = run_beside_hook(ignore_time_limit).calls
    assert isinstance(decode_failure(call.failure), CommandTimedOut)
    assert "'shop.buy' had not ended when their worker was killed, because another call" in caplog.text


def test_a_hook_that_a_crash_ends_is_logged_with_its_command(run_beside_hook, caplog):
    run_beside_hook(crash)
    assert "'shop.buy' had not ended when their worker exited with code 3" in caplog.text
