"""The load generator, and the systems that it measures."""

import time
from contextlib import ExitStack
from typing import NamedTuple

import pytest

from benchmarks import logs
from benchmarks.loops import LoadFailed, closed_loop
from benchmarks.processes import Processes, ProcessFailed
from benchmarks.systems.json_http import Refused
from benchmarks.systems.rqlite import check

pytestmark = pytest.mark.long("benchmarks")


class SlowTarget(NamedTuple):
    fails: bool = False

    def connect(self):
        def put(key, value):
            if self.fails:
                raise TimeoutError("the disk is slow")
            time.sleep(0.02)

        return put


def test_a_closed_loop_counts_the_puts_of_all_clients_in_all_processes():
    measured = closed_loop(SlowTarget(), clients=17, seconds=0.001)  # time for one put each
    assert measured.count == len(measured.latencies) == 17
    assert measured.ms(0.5) >= 20


def test_a_put_that_fails_leaves_no_figure():
    with pytest.raises(LoadFailed, match="the disk is slow"):
        closed_loop(SlowTarget(fails=True), clients=2, seconds=0.1)


def test_a_server_that_ends_is_reported_with_its_output(tmp_path):
    with Processes(tmp_path) as processes:
        processes.start("a", ["/bin/sh", "-c", "echo no room; exit 3"])
        with pytest.raises(ProcessFailed, match="a ended with status 3: no room"):
            processes.wait_until(lambda: False, "it answers")


def test_rqlite_reports_a_failed_statement_in_its_result():
    check({"results": [{"rows_affected": 1}]})
    with pytest.raises(Refused, match="no such table"):
        check({"results": [{"error": "no such table: bench"}]})


@pytest.mark.parametrize("name", ["etcd", "rqlite"])
def test_another_system_can_be_measured_if_it_is_installed(name):
    if missing := logs.missing(name):
        pytest.skip(f"requires {missing}")
    with ExitStack() as stack:
        figures = dict(logs.measure(logs.start(name, stack), [2], 0.2))
    assert figures["Writes/s, 2 clients"] > 0
