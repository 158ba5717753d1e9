"""`raft drain --undo` does not put a host in service whose code needs a migration."""

from unittest.mock import MagicMock, Mock

import pytest
from django.core.management.base import CommandError

from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.management.raft import drain
from raftlog.raft.log.data_directory import METADATA
from raftlog.raft.log.markers import DRAINED


@pytest.fixture
def undo(settings, tmp_path, monkeypatch):
    settings.RAFTLOG = {"DATA_DIR": tmp_path}
    for name in (METADATA, DRAINED):
        (tmp_path / name).touch()
    monkeypatch.setattr(drain, "linearizable", MagicMock())
    monkeypatch.setattr(drain, "_why_not_ready", lambda settings: "")

    def run(*unapplied, force=False, timeout=60):
        monkeypatch.setattr(drain, "unapplied_migrations", Mock(side_effect=unapplied))
        drain.run({"undo": True, "force": force, "timeout": timeout, "grace": 0}, Mock())

    return run


def test_a_host_with_an_unapplied_migration_stays_drained(undo, tmp_path):
    with pytest.raises(CommandError, match=r"stays drained.*shop\.0002_flag.*manage\.py migrate"):
        undo(["shop.0002_flag"], ["shop.0002_flag"])
    assert (tmp_path / DRAINED).exists()
    undo(force=True)
    assert not (tmp_path / DRAINED).exists()


def test_a_host_that_was_only_behind_comes_back(undo, tmp_path):
    undo(["shop.0002_flag"], [])
    assert not (tmp_path / DRAINED).exists()


def test_a_database_that_is_still_being_filled_is_waited_for(undo, tmp_path):
    drain.linearizable.side_effect = [NodeUnavailable("it is starting"), MagicMock()]
    undo(["shop.0001_initial"], [])
    assert drain.linearizable.call_count == 2
    assert not (tmp_path / DRAINED).exists()


def test_a_host_that_does_not_catch_up_is_not_told_to_migrate(undo, tmp_path):
    drain.linearizable.side_effect = NodeUnavailable("it is starting")
    with pytest.raises(CommandError, match=r"After 0 s, .* stays drained.*caught up.*it is starting") as caught:
        undo(["shop.0001_initial"], ["shop.0001_initial"], timeout=0)
    assert caught.value.returncode == 2
    assert (tmp_path / DRAINED).exists()
