"""A worker enforces a call's time limit even while its node is stalled."""

import signal
import sqlite3
from contextlib import closing
from unittest import mock

import pytest

from raftlog.commands.running.runner import Interrupted
from raftlog.node.worker import child
from raftlog.node.worker.progress import Progress

ENDLESS_QUERY = "WITH RECURSIVE up (n) AS (SELECT 1 UNION ALL SELECT 1 FROM up) SELECT count(*) FROM up"


def test_a_statement_that_is_cancelled_at_the_time_limit_is_not_the_functions_own_failure(monkeypatch):
    monkeypatch.setattr(child, "faulthandler", mock.Mock())  # pytest uses it
    handler = signal.getsignal(child.TIME_LIMIT_SIGNAL)
    watch = child.CallWatch(Progress(), -1)
    try:
        with closing(sqlite3.connect(":memory:")) as database:
            port, command = mock.Mock(interrupt=database.interrupt), mock.Mock(time_limit=0.01)
            with pytest.raises(Interrupted), watch.watching(mock.Mock(key=b"key"), command, port):
                database.execute(ENDLESS_QUERY)
    finally:
        watch.stop()
        signal.signal(child.TIME_LIMIT_SIGNAL, handler)
