"""A thread keeps flushing, and its error reaches the writer."""

from unittest.mock import Mock

import pytest

from raftlog.raft.server.background_flush import flushing_in_background
from tests.waiting import wait_until


def test_a_failed_flush_fails_the_block():
    flush = Mock(side_effect=[None, OSError("the disk has failed")])
    with pytest.raises(OSError, match="the disk has failed"), flushing_in_background(flush):
        wait_until(lambda: flush.call_count == 2)
