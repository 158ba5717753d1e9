"""How much of raftlog one create() runs through: in an application beside a follower, and in three quiet nodes.

`pytest -s` prints the calls of each file.
"""

import itertools
import json
import statistics
from collections import Counter

import pytest

from raftlog.testing.processes import ProcessCluster

pytestmark = pytest.mark.long("scenarios")

TARGET_CALLS = 2_400  # set when the cheapest write made 2,100
CURRENT_CALLS = 2_700
QUIET = {"ELECTION_TIMEOUT": 2, "HEARTBEAT_INTERVAL": 0.6}
SCRIPT = """
import time
from django.core.management import call_command
from benchmarks.site.models import Item
call_command("migrate", run_syncdb=True, verbosity=0)
for _ in range(100):
    print(time.monotonic())
    Item.objects.create(name="ale")
    time.sleep(0.05)
"""


@pytest.fixture(scope="module")
def calls_of_one_create(tmp_path_factory):
    """Return the calls of a typical write: the sum of each function's median number of calls.

    The total of any one write depends on timing, because it can include background work or lack a late part of itself.
    """
    tmp_path = tmp_path_factory.mktemp("trace")
    settings, environment = "tests.processes.traced_settings", {"TRACES": str(tmp_path)}
    with ProcessCluster(3, tmp_path, settings_module=settings, environment=environment, options=QUIET) as cluster:
        cluster.start()
        leader = cluster.wait_for_leader(60)
        follower = next(node for node in cluster if node.node_id != leader)
        begins = [float(line) for line in follower.manage("shell", "-v0", "-c", SCRIPT, timeout=120).split()]
        assert [node.stop(60) for node in cluster] == [0, 0, 0]
    calls = [call for path in tmp_path.glob("*.trace") for call in json.loads(path.read_text())]
    writes = [[call[1:] for call in calls if begin <= call[0] < end] for begin, end in itertools.pairwise(begins)]
    whole = [write for write in writes if write.count(["apply/metadata/applied.py", "write_applied"]) == 3]
    assert whole, "no write was applied by all three nodes before the next one began"
    counts = [Counter(map(tuple, write)) for write in whole]
    files = Counter()
    for file, function in set().union(*counts):
        median = statistics.median_low(count[file, function] for count in counts)
        if median:
            files[file] += median
    print(len(files), "files,", files.total(), "calls:", dict(sorted(files.items())))
    return files.total()


@pytest.mark.xfail(raises=AssertionError, reason="about 2,700 calls since read leases and the apply limit")
def test_one_create_stays_within_the_target(calls_of_one_create):
    assert calls_of_one_create <= TARGET_CALLS


def test_one_create_has_not_grown_further(calls_of_one_create):
    assert calls_of_one_create <= CURRENT_CALLS * 1.03
