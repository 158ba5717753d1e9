"""The check of raftlog's own tables, which every report, scrape and dashboard update runs."""

import threading
from unittest.mock import Mock

from raftlog.conf import load_settings
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.operations.status import own_tables
from raftlog.operations.status.collect import collect
from tests.waiting import wait_until


def test_reports_share_a_check_that_waits_for_a_lock(monkeypatch):
    released, ask = threading.Event(), Mock(side_effect=NodeUnavailable("down"))
    check = Mock(side_effect=lambda alias: released.wait(60) and [])
    monkeypatch.setattr(own_tables, "unreadable_tables", check)
    try:
        for _ in range(3):
            collect(load_settings(), ask, 0.1)
        wait_until(lambda: check.called)
        assert check.call_count == 1
    finally:
        released.set()
    wait_until(lambda: collect(load_settings(), ask, 0.1) and check.call_count > 1)
