"""The simulation finds no bug. A seed always gives the same run, and a failing run prints how to repeat it."""

import io
import json
import os
import subprocess
import sys
from argparse import ArgumentTypeError
from itertools import product
from pathlib import Path

import pytest

from tests.marks import exhaustive
from tests.seeds import FIRST_SEED
from tests.simulation.faults import OPERATIONS, Operation, PlannedFault
from tests.simulation.mutations import MUTATIONS, mutated
from tests.simulation.shrink import shrink
from tests.simulation.simulate import main, numbers
from tests.simulation.simulation import Options, Report, simulate

ROOT = Path(__file__).parents[2]
HASHES = (
    "from tests.simulation.simulation import *; "
    "print([simulate(Options(seed, learners=learners)).trace_hash for seed, learners in ((3, 0), (4, 4))])"
)


def run(*arguments):
    out = io.StringIO()
    code = main([*arguments, "--jobs", "1"], out)
    return code, out.getvalue()


@pytest.mark.seeds
@pytest.mark.parametrize(("nodes", "seeds"), [(3, 4), (5, 4), (7, 2), *exhaustive((3, 20), (5, 50), (7, 10))])
def test_seeds_find_no_violation(nodes, seeds):
    code, text = run("--seeds", f"{FIRST_SEED}-{FIRST_SEED + seeds - 1}", "--nodes", str(nodes))
    print(text)
    assert code == 0, text


@pytest.mark.long("variants")
@pytest.mark.seeds
def test_hosts_read_by_their_leases_while_they_are_attacked():
    """A cluster in which nobody gets a lease would pass the checks of leases too. So this test counts the work."""
    missing = {"reads by lease while other keys are marked", "reads by lease of a node that is not running"}
    missing |= {"commits that wait for a holder", "LeaseWithheld", "TransferAbandoned"}
    missing |= {"fault: clock-stops", "fault: stop-reading", "fault: stuck-holder"}
    for seed, fault in product(range(40), ("", "stuck-holder")):  # a random mix seldom stalls one holder twice
        report = simulate(Options(seed, leases=True, fault=fault, learners=0))
        assert not report.violation, report.options.command()
        missing -= set(+report.counters)
        if not missing:
            break
    assert not missing


@pytest.mark.long("variants")
@pytest.mark.seeds
def test_temporary_learners_serve_clients_while_they_come_and_go():
    """Learners that never join would pass most checks too, so this test counts the work."""
    missing = {"reads on learners", "writes on learners", "reads by lease on learners"}
    missing |= {"elections with learners", "changes of voters with learners"}
    missing |= {"learners removed for silence", "learners that joined again"}
    for seed in range(40):
        report = simulate(Options(seed, learners=4))
        assert not report.violation, report.options.command()
        missing -= set(+report.counters)
        if not missing:
            break
    assert not missing


@pytest.mark.long("scenarios")
def test_fifty_temporary_learners_are_members_at_once():
    for seed in range(10):
        report = simulate(Options(seed, learners=50))
        assert not report.violation, report.options.command()
        if report.most_learners >= 50:
            break
    assert report.most_learners >= 50


@pytest.mark.seeds
def test_commits_resume_by_the_leaders_own_clock_even_if_it_almost_stands_still(monkeypatch):
    def slow_down_leader(simulation, rng):
        """The leader must then wait for the lease of a follower that is cut off."""
        leader = next((node for node in simulation.nodes_in_order if node.is_up and node.raft.leadership), None)
        if leader is None or simulation.profile.has_wrong_clocks:
            return ""
        holder = next(
            (simulation.nodes[peer] for peer in leader.peers if any(simulation.nodes[peer].leases.valid_leases())), None
        )
        if holder is None:
            return ""
        simulation.profile.has_wrong_clocks = True
        leader.clock.change(simulation.now, rate=0.05)
        simulation.network.partition([[holder.node_id], holder.peers])
        simulation.after(3.0, lambda: leader.clock.change(simulation.now, rate=1.0))
        return leader.node_id

    monkeypatch.setitem(OPERATIONS, "slow-leader", Operation("slow-leader", 1, slow_down_leader, "this test"))
    report = simulate(Options(0, leases=True, fault="slow-leader"))
    assert not report.violation
    with mutated("lease-never-expires"):
        assert simulate(Options(0, leases=True, fault="slow-leader")).invariant == "commits resume"


def test_the_same_seed_gives_the_same_run_event_by_event():
    one, two, other = simulate(Options(5)), simulate(Options(5)), simulate(Options(6))
    assert one.trace_hash == two.trace_hash
    assert (one.steps, one.operations, one.entries) == (two.steps, two.operations, two.entries)
    assert one.trace_hash != other.trace_hash


@pytest.mark.long("variants")
@pytest.mark.parametrize("name", ["acknowledged-before-sync", "directory-not-synced"])
@pytest.mark.seeds
def test_a_run_that_loses_much_is_the_same_again_too(name):
    """Several files have unsynced writes at a crash. Their losses must come in a fixed order, not in that of a set."""
    options = Options(0, learners=0)
    with mutated(name):
        runs = {(report.trace_hash, report.violation) for report in (simulate(options) for _ in range(3))}
    assert len(runs) == 1


@pytest.mark.long("variants")
@pytest.mark.seeds
def test_a_run_does_not_depend_on_the_order_of_sets():
    answers = {
        subprocess.run(
            [sys.executable, "-c", HASHES],
            cwd=ROOT,
            env={**os.environ, "PYTHONHASHSEED": seed},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for seed in ("1", "2")
    }
    assert len(answers) == 1


@pytest.mark.long("variants")
@pytest.mark.seeds
def test_clusters_work_while_they_are_attacked():
    """All invariants hold for an idle cluster, too. So this test counts the work."""
    reports = [simulate(Options(seed, learners=0)) for seed in range(12)]
    assert [report.violation for report in reports if report.violation] == []
    assert sum(report.operations for report in reports) > 300
    assert sum(report.entries for report in reports) > 300
    counters = sum((report.counters for report in reports), start=type(reports[0].counters)())
    faults = ("LogTruncated", "SteppedDown", "power failures", "kills", "fetched from disk", "given up")
    members = ("changes begun", "changes refused", "RemovedFromCluster", "MemberLeft")
    disks = ("compactions", "snapshots installed", "fault: lose-database", "repairs", "repaired nodes that vote again")
    for what in (*faults, *members, *disks, "batches of calls"):
        assert counters[what] > 0, what


def test_every_operation_happens():
    """The plans of single seeds vary with the code, so this test looks at the registry."""
    assert {"partition", "one-way", "bridge", "power-in-call", "kill-in-call", "fsync-fails", "disk-full"} <= set(
        OPERATIONS
    )
    assert all(operation.weight > 0 for operation in OPERATIONS.values())


def test_a_failing_seed_prints_invariant_step_and_the_command_that_replays_it():
    code, text = run("--seeds", "0-3", "--mutation", "leader-counts-unsynced", "--stop")
    assert code == 1
    line = next(line for line in text.splitlines() if "replay: " in line)
    command = line.partition("python -m tests.simulation ")[2].split()
    assert command[-2:] == ["--mutation", "leader-counts-unsynced"]
    again, replayed = run(*command)
    assert again == 1
    fell = next(line for line in text.splitlines() if " fell at step " in line)
    assert fell in replayed


def test_the_result_as_json():
    code, text = run("--seeds", "0-1", "--events", "300", "--json")
    result = json.loads(text)
    assert code == 0
    assert result["seeds"] == 2
    assert result["violations"] == []
    assert result["seeds_per_minute_per_core"] > 0


def test_the_trace_of_a_run_is_written_whole(tmp_path):
    run("--seeds", "1", "--events", "200", "--trace", str(tmp_path / "trace"))
    lines = (tmp_path / "trace").read_text().splitlines()
    assert len(lines) > 100
    assert any("became leader" in line for line in lines)


def test_mutations_are_listed_one_a_line():
    code, text = run("--list-mutations")
    assert code == 0
    assert text.split("\n") == [*MUTATIONS, ""]
    assert len(MUTATIONS) >= 15


def test_a_history_that_is_not_linearizable_is_drawn(tmp_path):
    page = tmp_path / "page.html"
    for seed in range(40):
        code, _ = run("--seeds", str(seed), "--mutation", "no-dedup", "--html", str(page))
        if page.exists():
            break
    assert code == 1
    assert "op failed" in page.read_text()


@pytest.mark.parametrize(("text", "seeds"), [("7", [7]), ("0-3", [0, 1, 2, 3]), ("1,5,9", [1, 5, 9])])
def test_numbers_are_read(text, seeds):
    assert list(numbers(text)) == seeds


@pytest.mark.parametrize("text", ["9-0", "3-", "", "x"])
def test_wrong_numbers_are_refused_with_the_form_of_right_ones(text):
    with pytest.raises(ArgumentTypeError, match="is not a number, range"):
        numbers(text)


def test_shrinking_leaves_out_what_is_not_needed():
    """The run fails with faults 3 and 7 together, from event 50 on."""
    faults = [PlannedFault(number, 10 * number, "power") for number in range(10)]

    def simulated(options):
        left = [fault for fault in faults if fault.number not in options.without]
        breaks = {3, 7} <= {fault.number for fault in left} and options.events >= 50
        return Report(options, steps=60, invariant="it" if breaks else "", faults=left)

    smallest = shrink(simulated(Options(1)), simulated)
    assert [fault.number for fault in smallest.faults] == [3, 7]
    assert 50 <= smallest.options.events <= 60


def test_a_shrunk_run_still_fails():
    with mutated("acknowledged-before-sync"):
        report = next(filter(lambda r: r.invariant, (simulate(Options(seed)) for seed in range(20))))
        smaller = shrink(report, max_runs=6)
        assert smaller.invariant == report.invariant
        before, after = report.options, smaller.options
        assert (after.events, -len(after.without)) < (before.events, -len(before.without))
        assert simulate(smaller.options).trace_hash == smaller.trace_hash


def test_the_check_of_recovery_time_fails_if_an_extension_outlasts_its_reason(monkeypatch):
    options = Options(seed=6, nodes=3, events=100, learners=0, outage=True)
    report = simulate(options)
    assert (report.violation, report.counters["recoveries timed"]) == ("", 1)
    monkeypatch.setattr("raftlog.raft.consensus.timing.election_extension", lambda state, now: state.extension.at(now))
    assert simulate(options).invariant == "timely recovery"


@pytest.mark.long("variants")
def test_transfers_away_from_wrong_clocks_take_few_terms_on_slow_disks():
    assert not simulate(Options(seed=920314, nodes=5, events=2000)).violation


def test_the_check_of_progress_with_slow_disks_fails_with_fixed_timeouts(monkeypatch):
    options = Options(seed=1, nodes=3, events=100, learners=0, slow_disks=True)
    assert not simulate(options).violation
    monkeypatch.setattr("raftlog.raft.consensus.extension.MAX_EXTENSION", 0.0)
    assert "slow disks" in simulate(options).invariant
