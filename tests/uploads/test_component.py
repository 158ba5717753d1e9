"""A node that stops lets its database pass the files that it has acknowledged (rule: files)."""

from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from raftlog.uploads import component as files


@pytest.mark.parametrize("entries_per_pause", [1, 0], ids=["it catches up", "a transaction blocks it"])
def test_stopping_waits_for_the_database_but_not_for_ever(tmp_path, monkeypatch, entries_per_pause):
    service, now = MagicMock(), [0.0]
    raft = service.state.raft = SimpleNamespace(last_applied=3, log=SimpleNamespace(base=SimpleNamespace(index=0)))

    def sleep(seconds):
        now[0] += seconds
        raft.last_applied += entries_per_pause

    monkeypatch.setattr(files, "clock", SimpleNamespace(monotonic=lambda: now[0], sleep=sleep))
    component = files.Files(SimpleNamespace(node_id="a", data_dir=tmp_path), service, 3)
    component._last_change = 7
    component.ask_to_stop()
    assert component.stopping.is_set()
    assert (raft.last_applied, now[0] >= files.STOP_DELAY) == ((7, False) if entries_per_pause else (3, True))
