"""BackupStorage behaves the same on every backend, and never mistakes an outage for a missing file."""

import errno
import io
import threading
import zlib

import pytest
from django.core.files.base import ContentFile
from django.core.files.storage import FileSystemStorage, InMemoryStorage

from raftlog.conf import load_settings
from raftlog.contrib.backups import host_checks
from raftlog.contrib.backups.errors import BackupError, DamagedFile
from raftlog.contrib.backups.storage import BackupStorage
from raftlog.raft.log.filesystem import RealFileSystem
from tests.contrib.backups.storage_backends import Remote, backup_storage
from tests.flushes import STEP, record_flushes, sizes_of

ROWS = b"rows" * 100


class Compressing(Remote):
    def _save(self, name, content):
        with content:
            return super()._save(name, ContentFile(zlib.compress(content.read())))

    def _open(self, name, mode="rb"):
        return ContentFile(zlib.decompress(self.files[name]))


class WithoutSize(Remote):
    def size(self, name):
        raise NotImplementedError


class LikeAzure(Remote):
    def size(self, name):
        if name not in self.files:
            raise RuntimeError("The specified blob does not exist")
        return super().size(name)


def raising(error):
    def fail(*arguments):
        raise error

    return fail


@pytest.fixture(params=[FileSystemStorage, InMemoryStorage, Remote, Compressing, WithoutSize, LikeAzure])
def storage(request, settings, tmp_path):
    options = {"files": {}} if issubclass(request.param, Remote) else {"location": tmp_path}
    return backup_storage(settings, request.param, **options)


def test_a_file_is_saved_listed_read_and_deleted(storage):
    assert storage.listdir("shop/1") == ([], [])
    for path in ("shop/1/b", "shop/1/a", "shop/1/archive/c"):
        storage.save(path, io.BytesIO(ROWS))
    storage.close()
    assert storage.listdir("shop") == (["1"], [])
    assert storage.listdir("shop/1") == (["archive"], ["a", "b"])
    assert storage.read("shop/1/a") == storage.read("shop/1/a") == ROWS
    assert storage.size("shop/1/a") > 0
    storage.delete("shop/1/a")
    storage.delete("shop/1/a")
    with pytest.raises(DamagedFile, match="missing"):
        storage.read("shop/1/a")


@pytest.mark.parametrize("location", ["shop", "site/backups/"])
def test_full_names_are_listed_without_the_location(settings, location):
    storage = backup_storage(settings, files={"shop/1/a": ROWS, "shop/b": ROWS}, location=location)
    assert storage.listdir("shop") == (["1"], ["b"])


@pytest.mark.parametrize(
    "error", [RuntimeError("down"), ConnectionError(), FileNotFoundError(errno.ENOENT, "No such file", "id_ed25519")]
)
def test_an_outage_is_neither_an_empty_directory_nor_a_damaged_file(settings, error):
    storage = backup_storage(settings, files={"shop/a": ROWS}, listdir=raising(error), open=raising(error))
    with pytest.raises(BackupError, match="reachable"):
        storage.listdir("shop")
    with pytest.raises(BackupError, match="reachable"):
        storage.read("shop/a")


def test_each_object_has_its_own_connection_and_replaces_it_after_a_failure(settings, monkeypatch):
    used, closed = [], []
    monkeypatch.setattr(Remote, "delete", lambda self, name: used.append(self))
    monkeypatch.setattr(Remote, "close", lambda self: closed.append(self), raising=False)
    first = backup_storage(settings, files={}, listdir=raising(ConnectionError()))
    for storage in (first, first, BackupStorage(load_settings(), "backups")):
        storage.delete("shop/a")
    assert len(set(used)) == 2
    with pytest.raises(BackupError):
        first.listdir("shop")
    first.delete("shop/a")
    assert (len(set(used)), closed) == (3, used[:1])


def test_an_unknown_alias_is_reported_on_first_use():
    storage = BackupStorage(load_settings({}), "nowhere")
    with pytest.raises(BackupError, match="STORAGES has no 'nowhere'"):
        storage.listdir("shop")


class Truncating(Remote):
    def _save(self, name, content):
        return super()._save(name, ContentFile(content.read(7)))


def test_an_incomplete_upload_is_reported_and_deleted(settings):
    files = {}
    with pytest.raises(BackupError, match="given 400 bytes, and returns 7"):
        backup_storage(settings, Truncating, files=files).save("shop/a", io.BytesIO(ROWS))
    assert not files


def test_a_file_that_gets_another_name_is_reported_and_deleted(settings):
    files = {"shop/a": b"earlier"}
    with pytest.raises(BackupError, match="saved shop/a as shop/a_"):
        backup_storage(settings, files=files).save("shop/a", io.BytesIO(ROWS))
    assert files == {"shop/a": b"earlier"}


class Racing(Remote):
    def _save(self, name, content):
        if self.failures:
            raise self.failures.pop()
        return super()._save(name, content)


def test_an_upload_is_retried_if_another_host_creates_its_directories(settings):
    storage = backup_storage(settings, Racing, files={}, failures=[OSError("Failure"), OSError("Failure")])
    storage.save("shop/1/a", io.BytesIO(ROWS))
    assert storage.read("shop/1/a") == ROWS


def test_new_directories_are_synced(settings, tmp_path, monkeypatch):
    synced = []
    monkeypatch.setattr(RealFileSystem, "sync_directory", lambda self, path: synced.append(path))
    backup_storage(settings, FileSystemStorage, location=tmp_path).save("shop/1/a", io.BytesIO(ROWS))
    assert synced == [str(tmp_path / each) for each in ("", "shop", "shop/1")]


def test_check_host_leaves_no_file_behind(storage):
    [(_, result, detail)] = host_checks.storage_rows(load_settings(), 60)
    assert result == host_checks.OK, detail
    assert storage.listdir("shop/probe") == ([], [])


@pytest.mark.parametrize(
    ("method", "replacement", "reason"),
    [
        ("save", raising(PermissionError("read-only")), "read-only"),
        ("listdir", lambda path: ([], []), "does not list"),
        ("open", lambda name, mode: ContentFile(ROWS), "changed the content"),
        ("delete", lambda name: None, "did not delete"),
    ],
)
def test_check_host_names_the_step_that_fails(settings, method, replacement, reason):
    backup_storage(settings, files={}, **{method: replacement})
    [(_, result, detail)] = host_checks.storage_rows(load_settings(), 60)
    assert result == host_checks.FAILED
    assert reason in detail


def test_check_host_does_not_wait_for_a_storage_that_hangs(settings):
    released = threading.Event()

    def hang(path):
        released.wait()
        raise BackupError("released")

    backup_storage(settings, files={}, listdir=hang)
    threads = set(threading.enumerate())
    [(_, _, detail)] = host_checks.storage_rows(load_settings(), 0.01)
    released.set()
    for thread in set(threading.enumerate()) - threads:
        thread.join()
    assert "did not answer within 0.01 seconds" in detail


def test_a_local_file_is_flushed_while_it_is_saved_and_fetched(settings, tmp_path, monkeypatch):
    flushes = record_flushes(monkeypatch)
    storage = backup_storage(settings, FileSystemStorage, location=tmp_path)
    storage.save("shop/a", io.BytesIO(bytes(5 * STEP)))
    storage.fetch("shop/a", tmp_path / "copy")
    assert len(sizes_of(tmp_path / "shop/a", flushes)) >= 3
    assert len(sizes_of(tmp_path / "copy", flushes)) >= 3
