"""Real nodes under real faults keep their promises, and the run leaves nothing behind."""

import random
import sys

import pytest

from tests.processes.torturing import processes_of, report_of, short_folder, start

pytestmark = [pytest.mark.processes, pytest.mark.timeout(900)]


@pytest.fixture
def folder():
    with short_folder() as made:
        yield made


def report_with(calls, folder, minutes, *arguments):
    """Run until more than so many calls were applied, which takes longer on a busy machine. Each run must pass."""
    for factor in (1, 2, 4):
        report = report_of(start(folder, "--minutes", str(factor * minutes), "--json", *arguments))
        if min(report["applied"], report["history_operations"]) > calls:
            return report
    pytest.fail(f"only {report['applied']} calls were applied in {factor * minutes} minutes")


def test_five_nodes_keep_their_promises_under_all_faults(folder, capsys):
    """A fresh seed each time; the failure's text begins with the command that repeats its schedule."""
    seed = random.SystemRandom().randrange(1 << 31)
    with capsys.disabled():
        sys.stdout.write(f"\ntorture seed {seed}\n")
    written = folder / "report.txt"
    report = report_with(200, folder, 0.4, "--seed", str(seed), "--report", str(written))
    assert sum(report["faults"].values()) >= report["rounds"] >= 2
    assert "verdict: passed" in written.read_text()
    assert list(folder.glob("raftlog-torture-*")) == []
    assert processes_of(folder) == []


def test_plain_orm_code_loses_nothing_under_all_faults_with_proxies_for_a_network(folder, capsys):
    """A fresh seed each time, as above; transfers, get_or_create(), bulk_create() and deletes from five processes."""
    seed = random.SystemRandom().randrange(1 << 31)
    with capsys.disabled():
        sys.stdout.write(f"\ntorture seed {seed} (orm)\n")
    arguments = ("--workload", "orm", "--nodes", "3", "--clients", "5", "--seed", str(seed))
    report = report_with(100, folder, 0.3, *arguments, "--network", "proxy")
    assert report["network"] == "proxy"
    assert report["conflicts"] > 0
    assert [bool(sum(counts.values())) for counts in report["checked"].values()] == [True] * 4
    assert sum(report["faults"].values()) >= 1
