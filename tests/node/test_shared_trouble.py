"""Trouble is excused only if a majority has it and no host is better."""

import pytest

from raftlog.node.shared_trouble import HostCondition, affects_all_hosts
from tests.raft.consensus.cluster import target

HEALTHY = HostCondition(last_applied=7)
BEHIND = HostCondition(last_applied=6)
FULL = HostCondition(last_applied=7, has_full_disk=True)
DRAINED = HostCondition(last_applied=7, can_serve=False)


@pytest.mark.parametrize("affected", [BEHIND, FULL])
@pytest.mark.parametrize(
    ("names", "others", "expected"),
    [
        ("abcd", {}, True),
        ("ab", {}, True),
        ("ab", {"c": DRAINED}, True),
        ("ab", {"c": HEALTHY}, False),
        ("abc", {"d": HEALTHY}, False),
        ("a", {}, False),
        ("ad", {}, False),
        ("a", {"b": DRAINED, "c": DRAINED}, False),
    ],
)
def test_a_majority_must_be_affected_and_no_host_better(affected, names, others, expected):
    hosts = dict.fromkeys(names, affected) | others
    assert affects_all_hosts(target(*"abc", learners="d"), hosts, missing_index=7) is expected
