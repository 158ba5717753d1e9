"""What a node does about its files when it starts and stops (rule: files)."""

import io
import shutil
from contextlib import closing
from functools import partial
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
from django.apps import apps
from django.db import models
from django.test.utils import isolate_apps
from django.utils.functional import SimpleLazyObject

from raftlog.exceptions.storage import SnapshotError, StorageError
from raftlog.files import ReplicatedStorage
from raftlog.operations.backup.adopt import count_files
from raftlog.uploads import component as files
from raftlog.uploads.snapshot import pack_files
from tests.uploads.hosts import Host, Log, copy


@pytest.fixture
def host(tmp_path, settings):
    with closing(Host(tmp_path)) as made:
        settings.MEDIA_ROOT = made.root
        settings.STORAGES = {"default": {"BACKEND": "raftlog.files.ReplicatedStorage"}}
        yield made


@pytest.fixture
def log(host):
    """A log whose host has three files."""
    made = Log(host)
    for name in (b"a", b"b", b"c"):
        made.do("save", name)
    return made


def start(host):
    """Return the component of a node that starts on `host`, without its threads."""
    service = MagicMock()
    service.state.raft.log.base.index = 0
    return files.Files(SimpleNamespace(node_id="a", data_dir=host.data_dir), service, 0)


def has_lost_its_files(component):
    return "lacks all of the cluster's" in " ".join(component.status()["problems"])


@pytest.fixture(params=["storage", "lazy storage"])
def replicated_field(request, host, monkeypatch):
    create_storage = partial(ReplicatedStorage, host.root / "avatars")
    storage = SimpleLazyObject(create_storage) if request.param == "lazy storage" else create_storage()
    with isolate_apps("tests"):

        class Profile(models.Model):  # noqa: DJ008 (never shown)
            avatar = models.FileField(storage=storage)
            contract = models.FileField()

            class Meta:
                app_label = "surface"

    monkeypatch.setattr(apps, "get_models", lambda: [Profile])


@pytest.mark.usefixtures("replicated_field")
def test_a_replicated_field_cannot_share_media_root_with_a_local_default_storage(host, settings):
    """A snapshot would move the default storage's files aside."""
    settings.STORAGES = {"default": {"BACKEND": "django.core.files.storage.FileSystemStorage"}}
    with pytest.raises(StorageError, match="holds only uploaded files that are replicated"):
        start(host)


@pytest.mark.usefixtures("replicated_field")
def test_the_files_of_a_replicated_field_are_adopted_if_the_default_storage_is_elsewhere(host, settings):
    settings.STORAGES = {"default": {"BACKEND": "django.core.files.storage.InMemoryStorage"}}
    (host.root / "avatars").mkdir(parents=True)
    (host.root / "avatars/old.png").touch()
    assert count_files(SimpleNamespace(data_dir=host.data_dir)) == 1


def test_later_uploads_do_not_hide_that_a_host_has_lost_its_files(log, host, tmp_path):
    host.root.rename(tmp_path / "volume")
    running = start(host)
    assert has_lost_its_files(running)
    log.do("save", b"later")
    with closing(running._machine):
        running._tidy()
    assert has_lost_its_files(running)
    assert has_lost_its_files(start(host))
    with pytest.raises(SnapshotError, match="lacks all of the cluster's 3 oldest files"):
        pack_files(host.media, len(log.entries), io.BytesIO())
    shutil.copytree(tmp_path / "volume", host.root, dirs_exist_ok=True)
    assert not has_lost_its_files(start(host))


@pytest.mark.parametrize("name", ["later", "a"], ids=["saved", "overwritten"])
def test_mounting_the_volume_does_not_hide_what_arrived_without_it(log, host, tmp_path, name):
    log.do("save", b"a", data=b"old", overwrite=True)
    log.do("save", b"d")
    log.time += 1_000_000
    host.root.rename(tmp_path / "volume")
    assert has_lost_its_files(start(host))
    log.do("save", name.encode(), data=b"new", overwrite=True)
    host.root.rename(tmp_path / "below the mount point")  # a mount hides these files
    (tmp_path / "volume").rename(host.root)
    [problem] = start(host).status()["problems"]
    assert f"lacks the current {name!r}" in problem
    with pytest.raises(SnapshotError, match="lacks the current"):
        pack_files(host.media, len(log.entries), io.BytesIO())
    shutil.copytree(tmp_path / "below the mount point", host.root, dirs_exist_ok=True)
    assert start(host).status()["problems"] == []


def test_a_snapshot_ends_a_loss_even_if_its_source_lacks_a_later_file(log, host, tmp_path):
    with closing(Host(tmp_path / "peer")) as peer:
        shutil.rmtree(host.root)
        assert has_lost_its_files(start(host))
        log.do("save", b"later")
        for entry in log.entries:
            peer.apply(entry)
        (peer.root / "later").unlink()
        copy(peer, len(log.entries), host)
    assert start(host).status()["problems"] == []


def test_a_loss_ends_when_its_files_are_deleted_and_the_next_one_is_noticed(log, host):
    shutil.rmtree(host.root)
    assert has_lost_its_files(start(host))
    for name in (b"a", b"b", b"c"):
        log.do("delete", name)
        log.do("save", b"new/" + name)
    assert not has_lost_its_files(start(host))
    shutil.rmtree(host.root)
    assert has_lost_its_files(start(host))


@pytest.mark.parametrize("later_files", [[], [b"later"]], ids=["idle", "after an upload"])
def test_a_host_whose_catalog_was_deleted_makes_no_snapshot_until_it_has_installed_one(
    log, host, tmp_path, later_files
):
    host.close()
    shutil.rmtree(host.media.directory)
    for name in later_files:
        log.do("save", name)
    with pytest.raises(SnapshotError, match=r"catalog of files in \S+ was deleted"):
        pack_files(host.media, len(log.entries), io.BytesIO())
    [problem] = start(host).status()["problems"]
    assert "was deleted" in problem

    with closing(Host(tmp_path / "peer")) as peer:
        for entry in log.entries:
            peer.apply(entry)
        copy(peer, len(log.entries), host)
    assert start(host).status()["problems"] == []
    assert list(host.names()) == [b"a", b"b", b"c", *later_files]


def test_a_placeholder_that_comes_with_the_code_does_not_hide_a_loss(log, host):
    log.do("save", b".gitkeep")
    for name in "abc":
        (host.root / name).unlink()
    assert has_lost_its_files(start(host))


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


def test_a_single_host_warns_about_a_file_that_its_backups_will_lack(log, host):
    (host.root / "by path").touch()
    component = start(host)
    component._state.raft.configuration.all_servers = {"a": None}
    component.stopping = MagicMock(wait=MagicMock(side_effect=[False, True]), is_set=lambda: False)  # one comparison
    component._check_main(lambda text: None)
    assert "by path was not saved through the storage" in " ".join(component.status().get("warnings", []))
