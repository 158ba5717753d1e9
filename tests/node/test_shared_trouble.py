"""Trouble is excused only if a majority has it and no host is better."""

import pytest

from raftlog.node.shared_trouble import HostCondition, affects_all_hosts, is_full_disk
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


@pytest.mark.parametrize(
    ("problem", "expected"),
    [
        ("the disk is full: no room for a segment", True),
        ("apply: entry 7: OperationalError: database or disk is full", True),
        ('apply: entry 7: OperationalError: could not extend file "base/5/9": No space left on device', True),
        ("apply: [Errno 122] Disk quota exceeded", True),
        ("apply: entry 7: OperationalError: database is locked", False),
        ("the disk is not responding", False),
    ],
)
def test_a_full_disk_is_recognized_under_the_log_the_database_and_the_files(problem, expected):
    assert is_full_disk(problem) is expected
