"""Members that see different backup storages are a problem of the status (rule: one storage)."""

import shutil
from functools import partial

import msgspec
import pytest
from django.core.files.storage import FileSystemStorage

from raftlog.conf import load_settings
from raftlog.contrib.backups.newest import NewestBackup
from raftlog.contrib.backups.requests import ListBackups
from raftlog.contrib.backups.storage import BackupStorage
from raftlog.contrib.backups.storage_comparison import RECHECK_INTERVAL, StorageComparison
from raftlog.contrib.backups.store import BackupStore
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.operations.status.report import NodeStatus
from raftlog.utils import clock
from tests.contrib.backups.fakes import CLUSTER_ID, FakeNode, store_backup, store_piece
from tests.operations.status.reports import ADDRESSES, report_of, status

HEALTHY = (0, [])


class Members:
    """Three nodes, whose threads the test replaces. The directory of each is a link, which stands for a mount."""

    def __init__(self, shop, settings, directory):
        self.directory = directory
        self.now = 0.0
        self.down, self.of_last_release, self.prompts = set(), set(), []
        self.stores, self.nodes = {}, {}
        settings.STORAGES = {
            name: {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": directory / name}}
            for name in "abc"
        }
        for name in "abc":
            self.mount(name, "shared")
            self.stores[name] = BackupStore(BackupStorage(shop, name), "shop", CLUSTER_ID)
            comparison = StorageComparison(partial(list, "abc".replace(name, "")), self._send)
            self.nodes[name] = NewestBackup(shop, FakeNode(shop, 50).committed_log, lambda *_: None, comparison)

    def mount(self, name, target):
        (self.directory / target).mkdir(exist_ok=True)
        (self.directory / name).unlink(missing_ok=True)
        (self.directory / name).symlink_to(target)

    def list(self, names="abc"):
        for name in names:
            self.nodes[name]._list_and_compare(self.stores[name])

    def wait(self, rounds=3):
        for _ in range(rounds):
            self.now += RECHECK_INTERVAL
            self.list()

    def problems(self):
        """Return the exit code of `raft status`, and the details of its conditions."""
        statuses = {name: self._status(name) for name in "abc"}
        report = report_of(load_settings({"NODE_ID": "a", "MEMBERS": ADDRESSES}), **statuses)
        assert {each.name for each in report.conditions} <= {"backup_storages_differ"}
        return report.exit_code, [each.text.partition(": ")[2] for each in report.conditions]

    def _status(self, name):
        parts = msgspec.to_builtins(self.nodes[name].status()["parts"])
        if name in self.of_last_release:
            del parts["backups"]["last_backup"]["last_index"], parts["backups"]["last_backup"]["lacks_files_of"]
        return status(name, role="leader" if name == "b" else "follower", parts=parts)

    def _send(self, peer, request):
        if peer in self.down:
            raise NodeUnavailable("cannot connect")
        if isinstance(request, ListBackups):
            return self.prompts.append(peer)
        return NodeStatus(parts=self._status(peer)["parts"])


@pytest.fixture
def members(shop, settings, tmp_path, monkeypatch):
    members = Members(shop, settings, tmp_path)
    monkeypatch.setattr(clock, "monotonic", lambda: members.now)
    store_backup(members.stores["b"], 5)
    members.wait()
    assert members.problems() == HEALTHY
    return members


def test_a_member_without_the_mount_is_reported_until_it_returns(members):
    members.mount("c", "own-disk")
    members.wait(2)
    assert members.problems() == (3, ["c lacks files that a and b can see."])
    members.mount("c", "shared")
    members.wait(1)
    assert members.problems() == HEALTHY


@pytest.mark.parametrize("is_of_last_release", [False, True])
def test_a_leader_that_backs_up_to_its_own_disk_is_reported(members, is_of_last_release):
    members.of_last_release = {"b"} if is_of_last_release else set()
    members.mount("b", "own-disk")
    store_backup(members.stores["b"], 9)
    members.wait()
    assert members.problems() == (3, ["a lacks files that b can see; c lacks files that b can see."])


def test_a_copy_of_the_storage_is_reported_while_the_archive_keeps_growing(members, tmp_path):
    shutil.copytree(tmp_path / "shared", tmp_path / "copy")
    members.mount("a", "copy")
    for index in range(6, 10):
        store_piece(members.stores["b"], index, index)
        members.wait(1)
    assert members.problems() == (3, ["a lacks files that b and c can see."])


def test_a_follower_that_cannot_list_the_storage_is_reported(members, monkeypatch):
    listdir = FileSystemStorage.listdir

    def refuse_c(storage, path):
        if storage.location.endswith("/c"):
            raise PermissionError("the credentials have expired")
        return listdir(storage, path)

    monkeypatch.setattr(FileSystemStorage, "listdir", refuse_c)
    members.wait()
    assert members.problems() == (3, ["c cannot list the files that a and b can see."])


def test_a_storage_that_lists_new_files_late_is_not_reported(members, tmp_path):
    members.mount("c", "cache")
    for index in range(6, 12):
        shutil.copytree(tmp_path / "shared", tmp_path / "cache", dirs_exist_ok=True)
        store_piece(members.stores["b"], index, index)
        members.wait(1)
        assert members.problems() == HEALTHY


def test_a_deleted_backup_is_not_taken_for_a_difference(members):
    store = members.stores["b"]
    newest = store_backup(store, 9)
    members.wait()
    store.delete([newest], store.listing())
    members.prompts.clear()
    members.list("aa")
    assert (members.problems(), sorted(members.prompts)) == (HEALTHY, ["b", "c"])
    members.list("bc")
    members.wait(1)
    assert members.problems() == HEALTHY


def test_members_that_are_down_or_of_the_last_release_are_no_difference(members):
    members.down, members.of_last_release = {"a"}, {"c"}
    store_piece(members.stores["b"], 6, 9)
    members.wait()
    assert members.problems() == HEALTHY


def test_members_that_agree_prompt_each_other_only_for_a_new_backup(members):
    members.prompts.clear()
    members.wait()
    assert members.prompts == []
    store_backup(members.stores["b"], 9)
    members.list("bb")
    assert sorted(members.prompts) == ["a", "c"]
