"""Real nodes under real faults keep their promises, planted bugs are found, and a run leaves nothing behind."""

import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests import services
from tests.seeds import FIRST_SEED
from tests.torture.sick_host import SickHost
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(900)]

ROOT = Path(__file__).parents[2]


@pytest.fixture
def directory():
    """Its path is short enough for a Unix socket."""
    with tempfile.TemporaryDirectory(prefix="raftlog-") as made:
        yield Path(made)


def start(directory, arguments, seed=FIRST_SEED):
    environment = {name: value for name, value in os.environ.items() if name != "DJANGO_SETTINGS_MODULE"}
    environment["TMPDIR"] = str(directory)
    command = [sys.executable, "-m", "tests.torture", "--json", "--seed", str(seed), *arguments.split()]
    return subprocess.Popen(
        command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    )


def report_of(run, timeout=400):
    output, progress = run.communicate(timeout=timeout)
    assert output, progress
    report = json.loads(output)
    assert run.returncode == bool(report["violations"])
    return report


def passed(directory, arguments, timeout=400):
    report = report_of(start(directory, arguments), timeout)
    assert report["violations"] == [], f"{report['command']}\n" + "\n\n".join(report["violations"])
    assert (report["result"], report["databases_equal"]) == ("passed", True)
    return report


def passed_with(calls, directory, minutes, arguments):
    """Run until more than so many calls were applied, which takes longer on a busy machine. Each run must pass."""
    for factor in (1, 2, 4):
        report = passed(directory, f"--minutes {factor * minutes} {arguments}")
        assert (report["lost"], report["doubled"]) == (0, 0)
        if min(report["applied"], report["history_operations"]) > calls:
            return report
    pytest.fail(f"only {report['applied']} calls were applied in {factor * minutes} minutes")


def processes_of(directory):
    """Pids of processes whose environment or command names the directory."""
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit() and int(entry.name) != os.getpid():
            try:
                text = (entry / "environ").read_bytes() + (entry / "cmdline").read_bytes()
            except OSError:
                continue  # gone meanwhile, or not ours
            if os.fsencode(directory) in text:
                found.append(int(entry.name))
    return found


def test_five_nodes_keep_their_promises_under_all_faults(directory):
    written = directory / "report.txt"
    report = passed_with(200, directory, 0.4, f"--report {written}")
    assert report["linearizable"]
    assert sum(report["faults"].values()) >= report["rounds"] >= 2
    assert "result: passed" in written.read_text()
    assert list(directory.glob("raftlog-torture-*")) == []
    assert processes_of(directory) == []


@pytest.mark.long("clusters")
def test_plain_orm_code_loses_nothing_under_all_faults_with_proxies_for_a_network(directory):
    report = passed_with(100, directory, 0.3, "--workload orm --nodes 3 --clients 5 --network proxy")
    assert (report["serializable"], report["network"]) == (True, "proxy")
    assert report["conflicts"] > 0
    assert [bool(sum(counts.values())) for counts in report["checked"].values()] == [True] * 4
    assert sum(report["faults"].values()) >= 1


@pytest.mark.long("torture")
def test_plain_orm_code_loses_nothing_on_postgresql(directory):
    services.program(services.PACKAGES["postgresql"])
    assert passed_with(100, directory, 0.5, "--workload orm --engine postgresql --nodes 3")["serializable"]


@pytest.mark.long("torture")
def test_every_query_is_fresh_on_postgresql(directory):
    services.program(services.PACKAGES["postgresql"])
    report = passed(directory, "--workload fresh-reads --engine postgresql --nodes 3 --minutes 0.3", timeout=800)
    assert report["figures"]["reads checked"] >= 50_000
    assert report["figures"]["queries in a long transaction"] >= 100


@pytest.mark.long("torture")
@pytest.mark.parametrize(
    ("arguments", "least"),
    [
        ("exactly-once --clients 3", {"jobs": 100, "attempts": 200, "connections cut": 1}),
        ("feed", {"snapshots installed": 1, "changes read": 30}),
        ("learners --threads 1", {"reads checked on learners": 100, "ledger lines from learners": 10}),
        ("locks --clients 3 --threads 2", {"leases": 1, "contenders paused": 1}),
        ("reads", {"writes": 10, "bounded reads": 1} | {f"linearizable reads on {name}": 1 for name in "abc"}),
        ("random-commands", {"acknowledged": 50, "raised CommandFailed": 5}),
        ("scheduled", {"took effect": 50, "cancelled": 1}),
        ("scheduled --engine postgresql", {"took effect": 50, "cancelled": 1}),
        ("random-commands --engine postgresql", {"acknowledged": 50, "raised CommandFailed": 5}),
        ("mixed", {"command": 10, "transaction": 5, "scheduled": 5}),
        ("mixed --engine postgresql", {"command": 10, "transaction": 5, "scheduled": 5}),
        ("reads --no-leases", {"writes": 10}),
        ("fresh-reads", {"reads checked": 50_000, "queries of a view": 100, "queries in a transaction": 100}),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_workload_keeps_its_promises(directory, arguments, least):
    report = passed(directory, f"--nodes 3 --minutes 0.3 --workload {arguments}")
    assert report["rounds"] >= 2
    assert {what: report["figures"][what] for what in least if report["figures"][what] < least[what]} == {}


@pytest.mark.long("torture")
def test_a_sick_host_does_not_stop_the_others(directory):
    """The run continues until each kind of fault has come once."""
    report = passed(directory, "--workload sick-host --nodes 3 --minutes 0.1", timeout=800)
    assert set(report["faults"]) == set(SickHost.kinds)


# Planted bug -> the run that finds it, and the violation. local-clock-after takes minutes, and is left out.
PLANTED = {
    "skip-certification-of-reads": (
        "orm --faults kill_client",
        r"(?s)^(G2|G-single): no serial order explains these.*\[rw\] .* read .* = .*, which .* replaced with",
    ),
    "skip-certification": ("orm --faults kill_client", "places, and [0-9]+ bookings"),
    "feed-apart": ("feed --minutes 0.3", "^reader-"),
    "no-expiry": ("locks --minutes 0.3", "^two valid leases"),
    "no-key": ("exactly-once --nodes 1 --clients 2 --faults kill_client", "were done more than once: c0"),
    "no-barrier": ("reads", "cannot be placed any more"),
    "commit-passes-holders": ("fresh-reads --faults isolate,pause --reads 1000", "(?s)stale reads.*by its lease"),
    "later-statements-skip-wait": (
        "fresh-reads --engine postgresql --faults kill_leader,isolate_leader,pause_leader --minutes 0.6 --reads 1000",
        "(?s)stale reads.*in a long transaction",
    ),
    "learners-read-locally": ("learners --threads 1 --faults transfer", "(?s)stale reads.*on host [45]"),
}


@pytest.mark.long("planted-bugs")
@pytest.mark.parametrize("name", PLANTED)
def test_a_planted_bug_is_found(directory, name):
    """With real processes, a seed decides the faults but not what they meet. So a run may be repeated."""
    arguments, violation = PLANTED[name]
    for seed in range(6):
        report = report_of(start(directory, f"--minutes 0.1 --nodes 3 --mutation {name} --workload {arguments}", seed))
        if found := [text for text in report["violations"] if re.search(violation, text)]:
            break
    assert found, report["violations"]


@pytest.mark.long("torture")
def test_nothing_is_left_of_a_run_that_is_ended(directory):
    """This also holds for a killed run: its processes have the launcher that tests/testing/test_processes.py tries."""
    run = start(directory, "--minutes 5 --nodes 3")
    wait_until(lambda: len(processes_of(directory)) >= 8 or run.poll() is not None, "3 nodes and 4 clients run")
    assert run.poll() is None, "the run ended by itself"
    run.terminate()
    run.communicate(timeout=60)
    wait_until(lambda: not processes_of(directory), "its processes have ended")
    assert list(directory.glob("raftlog-torture-*")) == []
