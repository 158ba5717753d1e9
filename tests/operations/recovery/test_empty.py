"""A directory is moved aside whole, and the next one is made in its place."""

import os
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from raftlog.operations.recovery.empty import move_directory


def test_a_linked_directory_stays_on_its_disk(tmp_path):
    (tmp_path / "disk").mkdir()
    (tmp_path / "disk/segment").write_text("entries")
    (link := tmp_path / "raft").symlink_to(tmp_path / "disk")
    move_directory(SimpleNamespace(data_dir=link), "noon")
    assert (tmp_path / "disk.before-noon/segment").read_text() == "entries"
    assert (link.resolve(), os.listdir(link)) == (tmp_path / "disk", [])


def test_a_directory_that_cannot_be_renamed_names_a_way_out(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "rename", Mock(side_effect=OSError("Device or resource busy")))
    with pytest.raises(OSError, match=r"busy\. Move it manually"):
        move_directory(SimpleNamespace(data_dir=tmp_path), "noon")
