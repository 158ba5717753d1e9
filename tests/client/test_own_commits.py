"""A query that may be stale still sees what its process has committed on PostgreSQL (rule: primary first)."""

from unittest.mock import Mock

import pytest

from raftlog.apply.transactions.write_set import FORMAT, NEEDS_ONLY_PRIMARY, WriteSet
from raftlog.client import node_log
from raftlog.exceptions.database import ReadNotConfirmed


@pytest.mark.parametrize("error", [None, ReadNotConfirmed("there is no leader")], ids=["confirmed", "outage"])
@pytest.mark.parametrize(("flags", "waits"), [(0, 0), (NEEDS_ONLY_PRIMARY, 1)])
def test_it_waits_once_after_a_commit_that_this_host_may_not_have_applied(monkeypatch, flags, waits, error):
    rounds, log = Mock(is_alone=bool, wait=Mock(side_effect=error)), node_log.NodeLog()
    monkeypatch.setattr(node_log, "current_rounds", lambda: rounds)
    monkeypatch.setattr(log, "_propose", Mock())
    log.commit(WriteSet(FORMAT, 0, flags, [], [], [], []), b"", None, None)
    log.wait_for_own_commits()
    log.wait_for_own_commits()
    assert rounds.wait.call_count == waits
