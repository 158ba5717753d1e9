"""Only the SQLite file to which a log is applied may write to that log (rule: own database)."""

import dataclasses
import os
import shutil
import stat
from pathlib import Path

import pytest
from django.db import connections

from raftlog.client.own_database import OwnDatabaseGuard, is_own_database, record_own_database
from raftlog.conf import load_settings
from raftlog.exceptions.proposals import NodeUnavailable


@pytest.fixture
def use(monkeypatch):
    """Point the replicated alias at a file, and return the settings with this data directory."""

    def use(name, data_dir):
        monkeypatch.setitem(connections["default"].settings_dict, "NAME", name)
        return dataclasses.replace(load_settings({}), data_dir=Path(data_dir))

    return use


@pytest.fixture
def site(tmp_path, use):
    """A project directory with db.sqlite3, to which the log in `raft` is applied."""
    site = tmp_path / "site"
    (site / "raft").mkdir(parents=True)
    (site / "db.sqlite3").touch()
    record_own_database(use(site / "db.sqlite3", site / "raft"))
    return site


@pytest.mark.parametrize("name", ["copy.sqlite3", "../db.sqlite3", "raft/db.sqlite3"])
@pytest.mark.parametrize("make", [shutil.copy, os.link])
def test_a_copy_is_refused_also_while_the_original_is_missing(site, use, name, make):
    make(site / "db.sqlite3", site / name)
    assert not is_own_database(use(site / name, site / "raft"))
    (site / "db.sqlite3").unlink()
    assert not is_own_database(use(site / name, site / "raft"))


def test_a_copied_project_that_links_to_the_original_s_log_is_refused(site, use, tmp_path):
    (tmp_path / "trial").mkdir()
    shutil.copy(site / "db.sqlite3", tmp_path / "trial")
    (tmp_path / "trial/raft").symlink_to(site / "raft")
    assert not is_own_database(use(tmp_path / "trial/db.sqlite3", tmp_path / "trial/raft"))


@pytest.mark.parametrize("name", ["db.sqlite3", "./raft/../db.sqlite3", "../current/db.sqlite3", "link.sqlite3"])
def test_another_spelling_is_accepted(site, use, name, monkeypatch):
    (site.parent / "current").symlink_to(site)
    (site / "link.sqlite3").symlink_to("db.sqlite3")
    monkeypatch.chdir(site)
    assert is_own_database(use(name, "raft"))


def test_a_project_moves_with_its_data_directory(site, use):
    moved = site.rename(site.with_name("moved"))
    assert is_own_database(use(moved / "db.sqlite3", moved / "raft"))


def test_the_data_directory_moves_by_itself(site, use, tmp_path):
    assert is_own_database(use(site / "db.sqlite3", (site / "raft").rename(tmp_path / "log")))


def test_the_file_moves_behind_a_link_and_the_link_gets_another_target(site, use, tmp_path):
    name = site / "db.sqlite3"
    for disk in "first", "second":
        target = name.resolve().rename(tmp_path / disk)
        name.unlink(missing_ok=True)
        name.symlink_to(target)
        assert is_own_database(use(name, site / "raft"))
        record_own_database(use(name, site / "raft"))


def test_a_directory_of_0_3_0_accepts_any_database(site, use):
    (site / "raft/database").unlink()
    assert is_own_database(use(site / "other.sqlite3", site / "raft"))


@pytest.mark.parametrize("content", [b"", b"{}", b"[]", b"\xff"])
def test_a_damaged_record_accepts_none(site, use, content):
    (site / "raft/database").write_bytes(content)
    with pytest.raises(NodeUnavailable, match="raft repair --moved"):
        OwnDatabaseGuard(use(site / "db.sqlite3", site / "raft")).check()


def test_a_web_server_that_runs_as_another_user_can_read_the_record(site):
    assert (site / "raft/database").stat().st_mode & stat.S_IRGRP


def test_a_running_process_notices_that_the_log_has_got_another_database(site, use):
    guard = OwnDatabaseGuard(use(site / "db.sqlite3", site / "raft"))
    guard.check()
    record_own_database(use(site / "new.sqlite3", site / "raft"))
    use(site / "db.sqlite3", site / "raft")
    with pytest.raises(NodeUnavailable, match=rf"is {site}/db.sqlite3, but the log .* applied to {site}/new.sqlite3"):
        guard.check()


def test_a_process_that_changes_its_own_settings_is_refused(site, use):
    guard = OwnDatabaseGuard(use(site / "db.sqlite3", site / "raft"))
    guard.check()
    use(site / "copy.sqlite3", site / "raft")
    with pytest.raises(NodeUnavailable, match="raft init --copy"):
        guard.check()
