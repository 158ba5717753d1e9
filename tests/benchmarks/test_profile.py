"""The profile of a put: the CPU time of threads out of /proc, and the stages out of the node's metrics."""

import os
import sys
import threading
import time
from pathlib import Path

import pytest

from benchmarks.nodes import started
from benchmarks.processes import cpu_seconds
from benchmarks.profile import measure
from benchmarks.systems.raftlog import LogTarget
from benchmarks.threads import Used, by_name, group, of_process, parse, since

STATUS = (
    "Name:\tpython\nState:\tS (sleeping)\nThreads:\t9\nvoluntary_ctxt_switches:\t150\nnonvoluntary_ctxt_switches:\t7\n"
)


def test_a_thread_s_files_are_read() -> None:
    assert parse("2500000000 500000000 160\n", STATUS) == Used(cpu=2.5, waited=0.5, slept=150, pushed=7)
    with pytest.raises(KeyError):
        parse("1 1 1", "Name:\tpython\n")


@pytest.mark.parametrize(
    ("name", "found"),
    [
        ("MainThread", "event loop"),
        ("raftlog-a-log-sync", "log-sync"),
        ("raftlog-a-service-0", "service threads"),
        ("raftlog-a-service-client-4711", "service threads"),
        ("raftlog-a-peer-b", "peer threads"),
        ("raftlog-a-sender-b", "senders to slow peers"),
        ("raftlog-request_2", "requests"),
        ("raftlog-peer-events_0", "peer events"),
        ("other", "other"),
    ],
)
def test_threads_of_one_kind_are_one_group(name: str, found: str) -> None:
    assert group(name) == found


def test_what_was_used_meanwhile_by_group() -> None:
    before = {1: Used(cpu=1.0, waited=0.0, slept=10, pushed=1), 2: Used(cpu=5.0, waited=0.0, slept=100, pushed=0)}
    after = {
        1: Used(cpu=1.5, waited=0.25, slept=14, pushed=2),
        2: Used(cpu=5.1, waited=0.0, slept=101, pushed=0),
        3: Used(cpu=0.2, waited=0.0, slept=3, pushed=0),
    }
    names = {1: "raftlog-a-service-0", 2: "MainThread", 3: "raftlog-a-service-1"}
    found = by_name(since(before, after), names)
    assert list(found) == ["service threads", "event loop"]  # the busiest first
    assert found["service threads"].cpu == pytest.approx(0.7)
    assert found["service threads"].switches == 4 + 1 + 3


@pytest.mark.skipif(not os.path.exists("/proc/self/task"), reason="this system has no /proc")
def test_a_thread_that_works_is_seen_to() -> None:
    before = of_process(os.getpid())
    end = time.thread_time() + 0.05
    while time.thread_time() < end:  # the kernel updates the CPU time only every few milliseconds
        pass
    mine = since(before, of_process(os.getpid()))[threading.get_native_id()]
    assert mine.cpu > 0


@pytest.mark.skipif(sys.platform == "darwin", reason="macOS has no clock_getcpuclockid()")
def test_what_ended_threads_have_used_is_the_processs() -> None:
    def work() -> None:
        end = time.thread_time() + 0.1
        while time.thread_time() < end:
            pass

    before = cpu_seconds(os.getpid())
    thread = threading.Thread(target=work)
    thread.start()
    thread.join()
    assert cpu_seconds(os.getpid()) - before >= 0.08


@pytest.mark.long("benchmarks")
def test_stages_and_threads_of_a_put_are_shown(tmp_path: Path) -> None:
    """The run is too short for figures that mean something."""
    with started(tmp_path, 2) as cluster:
        leader = cluster[cluster.wait_for_leader(60)]
        stages, threads = measure(cluster, leader, LogTarget(leader.environment), 1, 0.5)
    assert {"sync", "commit", "total"} <= {row[0] for row in stages.rows}
    assert any(row[0].startswith("leader") for row in threads.rows)
