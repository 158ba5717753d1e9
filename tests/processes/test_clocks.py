"""Three real nodes, and hosts whose wall clocks are wrong: log time stays right, status names them, writes continue."""

import json
import time

import pytest

from raftlog.exceptions import RaftlogError
from raftlog.utils import clock
from tests.hosts import HostCluster
from tests.torture.wrong_clocks import WrongClocks

pytestmark = pytest.mark.long("scenarios")

HOUR = 3_600
TIMEOUT = 60


class Clocks:
    """How wrong the clock of each host is, in seconds."""

    def __init__(self, cluster):
        self.cluster = cluster
        self._files = WrongClocks(cluster.directory, cluster.nodes)
        for node in cluster:
            node.environment |= self._files.environment(node.node_id)

    def set(self, **errors):
        for node_id, error in errors.items():
            self._files.set(node_id, error)

    def log_time_error(self, node_id):
        """By how many seconds the log time is wrong for a command that this host proposes now."""
        script = (
            "import time; from tests.processes.frail.commands import what_time; "
            "began = time.time(); log_time = what_time.propose(); ended = time.time(); "
            "print(min(log_time - began, 0) or max(log_time - ended, 0))"
        )
        return float(self.cluster[node_id].shell(script))

    def wrong_ones(self, node_id):
        report = json.loads(self.status(node_id))
        return {each["node_id"]: each["steps"] for each in report["conditions"] if each["name"] == "wrong_clock"}

    def status(self, node_id):
        try:
            return self.cluster[node_id].manage("raft", "status", "--json", timeout=TIMEOUT)
        except RaftlogError as error:  # exit code 1: an election is in progress
            return str(error).partition("\n")[2]


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    with HostCluster(3, tmp_path_factory.mktemp("clocks"), settings_module="tests.processes.clock_settings") as cluster:
        made = Clocks(cluster)
        cluster.begin("--run-syncdb")
        yield made


@pytest.fixture
def clocks(made):
    """All nodes run, and their clocks are right."""
    made.set(a=0, b=0, c=0)
    made.cluster.restart_stopped()
    return made


def test_a_leader_whose_clock_is_an_hour_ahead_hands_over_and_takes_nothing_along(clocks):
    cluster = clocks.cluster
    leader = cluster.wait_for_leader(TIMEOUT)
    clocks.set(**{leader: HOUR})
    began = clock.monotonic()
    successor = cluster.wait_for_leader(TIMEOUT, other_than=[leader])
    took = clock.monotonic() - began
    print(f"{leader} led for {took:.3f} s more")
    assert took < 5  # a heartbeat, a check, and a hand-over
    assert "its own clock is 60 minutes ahead of the median" in cluster[leader].log_file.read_text()
    for node in cluster:
        assert abs(clocks.log_time_error(node.node_id)) < 1
    assert clocks.wrong_ones(successor) == {leader: [{"on": leader, "run": "timedatectl set-ntp true"}]}

    # Of the two that are left one has the wrong clock: nobody knows which, and both continue.
    other = next(node for node in cluster if node.node_id not in (leader, successor))
    other.stop()
    cluster.wait_for_leader(TIMEOUT)
    for node_id in (leader, successor):
        assert abs(clocks.log_time_error(node_id)) < 1


@pytest.mark.parametrize("error", [-HOUR, 87_660 * HOUR])
def test_a_delay_counts_from_the_time_of_the_cluster_on_a_host_that_restarts_with_a_wrong_clock(clocks, error):
    host = clocks.cluster.followers[0]
    host.stop()
    clocks.set(**{host.node_id: error})
    host.start()
    began = time.time()
    host.shell(
        "import datetime; from tests.processes.frail.commands import what_time; "
        "what_time.using(run_after=datetime.timedelta(days=1), schedule_key='k').schedule()"
    )
    [(run_after,)] = host.query("SELECT run_after FROM raftlog_scheduledcall")
    assert began - 1 < run_after / 1e6 - 24 * HOUR < time.time() + 1


def test_log_time_that_a_majority_took_along_is_set_back(clocks):
    cluster = clocks.cluster
    clocks.set(a=HOUR, b=HOUR, c=HOUR)
    cluster.wait_for(lambda found: clocks.log_time_error("a") > HOUR - 5, TIMEOUT, "log time follows all clocks")
    clocks.set(a=0, b=0, c=0)
    assert clocks.log_time_error("b") > HOUR - 60
    shown = json.loads(cluster["a"].manage("raft", "time", "--json", timeout=TIMEOUT))
    assert (shown["wrong"], shown["ahead"] > HOUR - 60) == ([], True)
    [condition] = json.loads(clocks.status("c"))["conditions"]
    assert (condition["name"], condition["steps"][0]["run"]) == ("time_ahead", "python manage.py raft time --set-back")

    done = json.loads(cluster["c"].manage("raft", "time", "--set-back", "--noinput", "--json", timeout=TIMEOUT))

    assert done["seconds"] > HOUR - 60
    for node in cluster:
        assert abs(clocks.log_time_error(node.node_id)) < 1
    with pytest.raises(RaftlogError, match="there is nothing to set back"):
        cluster["a"].manage("raft", "time", "--set-back", "--noinput", timeout=TIMEOUT)
    assert time.time() - cluster["a"].status()["log_time"] / 1e6 < 60
