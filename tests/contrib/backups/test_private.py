"""No other user of the host, and no visitor, can read a copy of the database (rule: private copies)."""

import io

import pytest
from django.core.files.storage import FileSystemStorage
from django.db.backends.sqlite3.base import DatabaseWrapper

from raftlog import checks
from raftlog.apply.administration import administration_of
from raftlog.contrib.backups.errors import BackupError
from raftlog.snapshots.incoming import About, Incoming
from tests.contrib.backups.storage_backends import Bucket, backup_storage, definition
from tests.file_modes import mode_of, no_umask

FILES = "django.core.files.storage.FileSystemStorage"


@pytest.mark.parametrize(
    ("options", "file_mode", "directory_mode"),
    [({}, 0o600, 0o700), ({"file_permissions_mode": 0o644}, 0o640, 0o750)],
    ids=["by default", "with a mode for the group"],
)
def test_a_stored_backup_is_private_whatever_the_umask(settings, tmp_path, options, file_mode, directory_mode):
    storage = backup_storage(settings, FileSystemStorage, location=tmp_path / "backups", **options)
    directory, while_written = tmp_path / "backups/shop/1", set()

    class Source(io.BytesIO):
        def read(self, size):
            while_written.add(mode_of(directory))
            return super().read(size)

    with no_umask():
        storage.save("shop/1/copy", Source(b"rows"))
    assert mode_of(directory / "copy") == file_mode
    assert while_written == {mode_of(directory.parent), mode_of(directory.parent.parent)} == {directory_mode}


def test_a_fetched_backup_does_not_take_the_mode_of_a_file_in_its_place(settings, tmp_path):
    storage, target = backup_storage(settings, FileSystemStorage, location=tmp_path), tmp_path / "fetched"
    storage.save("shop/copy", io.BytesIO(b"rows"))
    with no_umask():
        target.touch()
        storage.fetch("shop/copy", target)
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
    found = [(each.id, reason in each.msg) for each in checks.check_parts()]
    assert found == ([("raftlog.E025", True)] if reason else [])


class PublicBucket(Bucket):
    default_acl = "public-read"


class PublicObjects(Bucket):
    def get_object_parameters(self, name):
        return {"ACL": "public-read"}


@pytest.mark.parametrize(
    ("backend", "options", "reason"),
    [
        (PublicBucket, {}, "default_acl"),
        (PublicBucket, {"default_acl": None}, ""),
        (PublicBucket, {"object_parameters": {"ACL": "private"}}, ""),
        (PublicObjects, {"default_acl": "private"}, "object_parameters"),
        (Bucket, {"default_acl": "publicRead"}, "default_acl"),
        (Bucket, {"default_acl": "authenticated-read"}, "default_acl"),
        (Bucket, {"default_acl": "bucket-owner-full-control"}, ""),
        (Bucket, {"object_parameters": {"acl": "publicRead"}}, "object_parameters"),
        (Bucket, {"object_parameters": {"GrantRead": "uri=http://acs.amazonaws.com/groups/global/AllUsers"}}, "Grant"),
        (Bucket, {"bucket_name": "site", "location": "media/backups"}, "inside the bucket"),
        (Bucket, {"bucket_name": "site", "location": "media-backups"}, ""),
        (Bucket, {"bucket_name": "site", "location": "media", "endpoint_url": "https://other.example"}, ""),
    ],
)
def test_a_public_bucket_is_an_error_and_gets_no_file(settings, backend, options, reason):
    files = {}
    storage = backup_storage(settings, backend, files=files, **options)
    settings.STORAGES = settings.STORAGES | {
        "default": definition(Bucket, files={}, bucket_name="site", location="media")
    }
    assert [each.id for each in checks.check_parts()] == (["raftlog.E025"] if reason else [])
    if reason:
        with pytest.raises(BackupError, match=reason):
            storage.save("shop/copy", io.BytesIO(b"rows"))
        assert not files
    else:
        storage.save("shop/copy", io.BytesIO(b"rows"))


class Mounted(FileSystemStorage):
    def __init__(self, location):
        location.stat()
        super().__init__(location)


def test_a_storage_that_is_down_passes_the_check_and_is_examined_when_it_returns(settings, tmp_path):
    settings.MEDIA_ROOT = tmp_path / "media"
    storage = backup_storage(settings, Mounted, location=settings.MEDIA_ROOT)
    assert checks.check_parts() + checks.check_published_copies() == []
    with pytest.raises(BackupError, match="FileNotFoundError"):
        storage.listdir("shop")
    settings.MEDIA_ROOT.mkdir()
    with pytest.raises(BackupError, match="inside MEDIA_ROOT"):
        storage.save("shop/copy", io.BytesIO(b"rows"))


def test_a_data_directory_that_the_site_serves_is_a_warning(settings, tmp_path):
    settings.MEDIA_ROOT, settings.RAFTLOG = tmp_path, {"DATA_DIR": tmp_path / "raft"}
    assert [each.id for each in checks.check_published_copies()] == ["raftlog.E035"]


def test_a_snapshot_that_is_pulled_again_after_a_failed_installation_is_private(tmp_path):
    incoming, about = Incoming(tmp_path), About("name", 7, 4)
    incoming.begin(about)
    (tmp_path / "part").unlink()  # the installation has moved the complete file away
    with no_umask():
        incoming.begin(about)
        incoming.append(b"rows")
    assert mode_of(tmp_path / "part") == 0o600


@pytest.mark.parametrize(("alias", "found"), [("backups", []), ("none-such", ["raftlog.E004"])])
def test_an_unknown_backup_storage_is_an_error(shop, settings, alias, found):
    settings.RAFTLOG = {"BACKUP_STORAGE": alias}
    assert [each.id for each in checks.check_parts()] == found
