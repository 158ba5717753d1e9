"""What root creates for a backup or a restore does not lock the node out (rule: files of root)."""

import io
import os
import shutil
import tempfile
from pathlib import Path

import pytest
from django.core.management import call_command

from raftlog.conf import load_settings
from raftlog.contrib.backups import make, member_keys
from raftlog.contrib.backups.errors import BackupError
from raftlog.contrib.backups.subcommands import backup
from raftlog.operations.recovery.new_cluster import open_directory
from raftlog.raft.consensus.log_base import LogBase
from tests.apply.log import CLUSTER, START
from tests.contrib.backups.restored import MEMBERS
from tests.contrib.backups.site import FROM_STORAGE, site
from tests.other_users import as_root, as_user

__all__ = ["site"]  # the fixture

pytestmark = as_root

APP = 20_001  # the node's user


def give_to_node(directory):
    for path in (directory, *directory.rglob("*")):
        os.chown(path, APP, APP)


def of_others(*directories):
    paths = [path for directory in directories for path in (directory, *directory.rglob("*"))]
    return [path for path in paths if path.stat().st_uid != APP]


@pytest.fixture
def data_dir(site):
    """The node's data directory, whose parent belongs to root."""
    site.insert(7)
    site.apply()
    with open_directory(site.settings, cluster_id=CLUSTER):
        pass
    give_to_node(site.settings.data_dir.resolve())
    return site.settings.data_dir


def test_a_backup_leaves_only_files_of_the_nodes_user(data_dir, tmp_path, monkeypatch):
    def describe(index, term):
        return LogBase(index=index, term=term, log_time=START, configuration_index=1, configuration=MEMBERS)

    monkeypatch.setattr(backup, "describe_here", lambda settings: describe)
    monkeypatch.setattr(backup, "confirm_up_to_date", lambda settings: None)
    shutil.rmtree(tmp_path / "store/raftlog")
    for arguments in (["--keep", "1"], ["--keep", "1"], ["--verify"]):
        call_command("raft", "backup", "--storage", "backups", *arguments, stdout=io.StringIO())
    assert of_others(data_dir, tmp_path / "store/raftlog") == []


@pytest.mark.parametrize("is_link", [False, True])
def test_a_restore_leaves_only_files_of_the_nodes_user(site, data_dir, tmp_path, is_link):
    if is_link:
        data_dir.symlink_to(data_dir.rename(tmp_path / "disk"))
    site.restore(*FROM_STORAGE)
    assert of_others(data_dir, tmp_path / "data.used-keys") == []


def test_a_restore_on_a_blank_host_gives_all_new_directories_to_the_owner_of_their_parent(site, settings, tmp_path):
    (tmp_path / "project").mkdir()
    give_to_node(tmp_path / "project")
    settings.RAFTLOG = settings.RAFTLOG | {"DATA_DIR": tmp_path / "project/var/raft"}
    site.restore(*FROM_STORAGE)
    assert [path for path in of_others(tmp_path / "project") if path.suffix != ".dump"] == []


def test_root_stores_nothing_that_it_cannot_transfer(shop, store, tmp_path, monkeypatch):
    def refuse(*arguments, **keywords):
        raise PermissionError("root is squashed")

    (tmp_path / "store").mkdir()
    os.chown(shop.data_dir, APP, APP)
    monkeypatch.setattr(os, "chown", refuse)
    with pytest.raises(BackupError, match=f"cannot transfer .* to user {APP}"):
        store.record_gap(1)
    assert list((tmp_path / "store").iterdir()) == []


@pytest.fixture
def reachable(settings):
    """Settings with a data directory of the node's user, who cannot enter pytest's directories."""
    with tempfile.TemporaryDirectory() as directory:
        give_to_node(Path(directory))
        settings.RAFTLOG = {"DATA_DIR": directory}
        yield load_settings()


def test_the_node_replaces_a_directory_that_root_has_kept(reachable):
    (reachable.data_dir / make.OUTGOING).mkdir(mode=0o700)
    assert as_user(APP, APP, lambda: (make._outgoing_directory(reachable) / "lock").touch())


def test_the_node_accepts_roots_marker_for_encrypted_backups(reachable):
    member_keys._set_marker(reachable.data_dir)
    assert as_user(APP, APP, lambda: member_keys._set_marker(reachable.data_dir))
