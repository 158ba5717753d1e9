"""The benchmark of transactions combines the times of an application with those of its node."""

import json

import pytest

from benchmarks import transactions
from benchmarks.apply_trace import AppliedBatch
from benchmarks.loops import LoadFailed, Measured
from benchmarks.transactions import Plan, Sides, Window, checked, processes, stock_application
from raftlog.testing.processes import NodeProcess

OPTIONS = {"NODE_ID": "a", "MEMBERS": {"a": "ws://127.0.0.1:1"}, "CLUSTER": "bench"}
CREATE = Plan("create()", "create", 1)


def test_the_stock_application_has_djangos_backend_and_a_file_of_its_own(tmp_path):
    node = NodeProcess(OPTIONS | {"DATA_DIR": str(tmp_path / "raft")}, tmp_path, ["/bin/true"], {})
    found = stock_application(node, tmp_path / "stock.sqlite3").environment
    assert json.loads(found["RAFTLOG_BENCH_DATABASE"])["ENGINE"] == "django.db.backends.sqlite3"
    assert found["RAFTLOG_SQLITE_FILE"] == str(tmp_path / "stock.sqlite3") != node.environment["RAFTLOG_SQLITE_FILE"]


def window(latencies, commits=(), cpu=0.5, node_cpu=None):
    measured = Measured(cpu=[cpu], records=list(commits))
    for latency in latencies:
        measured.latencies.add(latency)
    return Window(CREATE, 0, 10, measured, node_cpu or {})


def test_stages_add_up_to_the_whole(monkeypatch):
    spent = window([0.010, 0.010], commits=[(1.0, 1.006), (2.0, 2.006)])
    batches = [
        AppliedBatch(started=1.003, ended=1.004),
        AppliedBatch(started=1.5, ended=1.6),
        AppliedBatch(started=2.003, ended=2.004),
    ]
    monkeypatch.setattr(Sides, "__init__", lambda self: setattr(self, "leader", None))
    monkeypatch.setattr(Sides, "applied", lambda self, node, window: batches)
    *parts, whole = Sides().stages(spent).values()
    assert parts == [4.0, 3.0, 1.0, 2.0]
    assert sum(parts) == whole == 10.0


def test_the_cpu_time_of_a_transaction_is_that_of_all_processes():
    assert window([0.1, 0.2], node_cpu={"a": 0.2, "b": 0.1}).cpu_ms == pytest.approx(400)


def test_a_window_without_a_transaction_is_no_figure():
    with pytest.raises(LoadFailed, match="no transaction ended"):
        checked(window([]))


def test_writers_are_spread_over_processes():
    assert processes(1) == [1]
    assert processes(6) == [3, 3]
    assert sum(processes(64)) == 64


@pytest.mark.processes
def test_transactions_are_measured_on_three_nodes_and_on_the_stock_backend(tmp_path):
    """The run is too short for figures that mean something. That there are some shows that both sides work."""
    with transactions.both_sides(tmp_path) as sides:
        stock = sides.run_stock(CREATE, 0.2)
        ours = sides.run(CREATE, 0.4, is_traced=True)
        assert stock.measured.errors == ours.measured.errors == {}
        assert all(milliseconds > 0 for milliseconds in sides.stages(ours).values())
        assert sides.applied(sides.followers[0], ours)
