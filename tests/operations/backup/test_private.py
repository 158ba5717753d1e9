"""No other user of the host, and no visitor, can read a copy of the database (rule: private copies)."""

import io

import pytest
from django.core.files.storage import FileSystemStorage
from django.db.backends.sqlite3.base import DatabaseWrapper

from raftlog import checks
from raftlog.apply.administration import administration_of
from raftlog.operations.backup.store import BackupStore, piece_name
from raftlog.snapshots.incoming import About, Incoming
from tests.operations.backup.file_modes import mode_of, no_umask

FILES = "django.core.files.storage.FileSystemStorage"


@pytest.mark.parametrize(
    ("options", "file_mode", "directory_mode"),
    [({}, 0o600, 0o700), ({"file_permissions_mode": 0o644}, 0o640, 0o750)],
    ids=["by default", "with a mode for the group"],
)
def test_a_stored_backup_is_private_whatever_the_umask(tmp_path, options, file_mode, directory_mode):
    store, name = BackupStore(FileSystemStorage(tmp_path / "backups", **options), "shop", "1"), piece_name(1, 2)
    directory, while_written = tmp_path / "backups/shop/1", set()

    class Source(io.BytesIO):
        def read(self, size):
            while_written.add(mode_of(directory))
            return super().read(size)

    with no_umask():
        store.save(name, Source(b"rows"))
    assert mode_of(directory / name) == file_mode
    assert while_written == {mode_of(directory.parent), mode_of(directory.parent.parent)} == {directory_mode}


def test_a_fetched_backup_does_not_take_the_mode_of_a_file_in_its_place(tmp_path):
    store, target = BackupStore(FileSystemStorage(tmp_path), "shop", "1"), tmp_path / "fetched"
    store.save("copy", io.BytesIO(b"rows"))
    with no_umask():
        target.touch()
        store.fetch("copy", target)
    assert (target.read_bytes(), mode_of(target)) == (b"rows", 0o600)


def test_a_snapshot_from_a_peer_is_private(tmp_path):
    incoming = Incoming(tmp_path)
    with no_umask():
        incoming.begin(About("one", 1, 4))
        incoming.append(b"rows")
    assert [mode_of(each) for each in tmp_path.iterdir() if each.read_bytes() == b"rows"] == [0o600]


def test_a_database_that_is_moved_aside_becomes_private(tmp_path):
    with no_umask():
        (tmp_path / "db").touch()
        (tmp_path / "db-wal").touch()
    connection = DatabaseWrapper({"NAME": tmp_path / "db"})
    administration_of(connection).move_aside(tmp_path / "raft", "now")
    assert {each.name: mode_of(each) for each in tmp_path.iterdir()} == {
        "db.before-now": 0o600,
        "db.before-now-wal": 0o600,
    }


def in_directory(location):
    return {"BACKEND": FILES, "OPTIONS": {"location": location}}


BUCKET = {"BACKEND": "django.core.files.storage.Storage", "OPTIONS": {"bucket_name": "uploads"}}


@pytest.mark.parametrize(
    ("backups", "reason"),
    [
        ({"BACKEND": FILES}, "inside MEDIA_ROOT"),
        (in_directory("/srv/media/private"), "inside MEDIA_ROOT"),
        (in_directory("/srv/static/backups"), "inside STATIC_ROOT"),
        (in_directory("/srv/assets/backups"), "inside STATICFILES_DIRS"),
        (in_directory("/srv/avatars/backups"), "inside the location of STORAGES['avatars']"),
        (BUCKET, "the same storage as STORAGES['default']"),
        (BUCKET | {"OPTIONS": {"bucket_name": "backups"}}, ""),
        (in_directory("/srv/media-backups"), ""),
        (in_directory("/srv/media/../backups"), ""),
    ],
)
def test_a_backup_storage_that_the_site_serves_is_an_error(settings, backups, reason):
    settings.MEDIA_ROOT, settings.STATIC_ROOT = "/srv/media", "/srv/static"
    settings.STATICFILES_DIRS = [("prefix", "/srv/assets")]
    avatars = {"BACKEND": FILES, "OPTIONS": {"location": "/srv/avatars", "base_url": "/avatars/"}}
    settings.STORAGES = {"default": BUCKET, "avatars": avatars, "backups": backups}
    settings.RAFTLOG = {"BACKUP_STORAGE": "backups"}
    found = [(each.id, reason in each.msg) for each in checks.check_published_copies()]
    assert found == ([("raftlog.E025", True)] if reason else [])


def test_a_data_directory_that_the_site_serves_is_a_warning(settings, tmp_path):
    settings.MEDIA_ROOT, settings.RAFTLOG = tmp_path, {"DATA_DIR": tmp_path / "raft"}
    assert [each.id for each in checks.check_published_copies()] == ["raftlog.W018"]
