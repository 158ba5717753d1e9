"""Large files are written and freed in small steps (rule: large files)."""

import os

import pytest

from raftlog.raft.log import large_files
from tests.flushes import STEP, record_flushes


@pytest.fixture
def flushes(monkeypatch):
    monkeypatch.setattr(large_files, "TRUNCATE_BYTES", STEP)
    return record_flushes(monkeypatch)


def test_a_temporary_file_grows_and_shrinks_in_steps(tmp_path, flushes):
    with large_files.temporary_file(tmp_path) as file:
        for _ in range(3):
            file.write(bytes(STEP))
            file.flush()
    assert [each.st_size / STEP for each in flushes] == [1, 2, 3, 2, 1]


@pytest.mark.parametrize("link", [os.link, os.symlink])
def test_a_file_shrinks_only_when_its_last_name_is_removed(tmp_path, flushes, link):
    (tmp_path / "file").write_bytes(bytes(3 * STEP))
    link(tmp_path / "file", tmp_path / "link")
    large_files.remove_in_steps(tmp_path / "link")
    assert (tmp_path / "file").stat().st_size == 3 * STEP
    large_files.remove_in_steps(tmp_path / "file")
    assert [each.st_size / STEP for each in flushes] == [2, 1]
    assert not list(tmp_path.iterdir())
