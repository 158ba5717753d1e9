"""With BACKUP_ENCRYPTION_KEYS, nothing is stored unencrypted, and each kind of failure has its own error."""

import errno
import io
import sys

import pytest
from django.views.debug import SafeExceptionReporterFilter
from pyrage.x25519 import Identity

from raftlog import checks
from raftlog.conf import load_settings
from raftlog.contrib.backups import encryption
from raftlog.contrib.backups.errors import BackupError, DamagedFile, KeyUnavailable
from raftlog.snapshots.file import AGE_HEADER, SnapshotError, read_header
from tests.contrib.backups.storage_backends import backup_storage
from tests.flushes import STEP, record_flushes

KEY, OTHER_KEY = str(Identity.generate()), str(Identity.generate())
PATH = "shop/copy"
ROWS = b"confidential rows"


@pytest.fixture
def files(settings):
    """The content of a storage with one encrypted file."""
    files = {}
    backup_storage(settings, keys=[KEY], files=files).save(PATH, io.BytesIO(ROWS))
    return files


@pytest.mark.parametrize("count", [0, 1, 100_000])
def test_a_file_is_stored_encrypted_and_read_back(settings, tmp_path, count):
    files = {}
    storage = backup_storage(settings, keys=[KEY], files=files)
    storage.save(PATH, io.BytesIO(ROWS * count))
    assert files[PATH].startswith(AGE_HEADER)
    assert ROWS not in files[PATH]
    storage.fetch(PATH, tmp_path / "copy")
    assert (tmp_path / "copy").read_bytes() == storage.read(PATH) == ROWS * count


def test_the_first_key_encrypts_and_earlier_files_remain_readable(settings, files):
    files["shop/plain"] = ROWS
    storage = backup_storage(settings, keys=[OTHER_KEY, KEY], files=files)
    storage.save("shop/new", io.BytesIO(ROWS))
    assert storage.read(PATH) == storage.read("shop/plain") == ROWS
    assert backup_storage(settings, keys=[OTHER_KEY], files=files).read("shop/new") == ROWS


@pytest.mark.parametrize("keys", [[], [OTHER_KEY], [KEY[:-6] + "QQQQQQ"]], ids=["missing", "wrong", "mistyped"])
def test_an_unusable_key_is_not_reported_as_damage(settings, files, tmp_path, keys):
    with pytest.raises(KeyUnavailable, match="BACKUP_ENCRYPTION_KEYS"):
        backup_storage(settings, keys=keys, files=files).fetch(PATH, tmp_path / "copy")
    assert not (tmp_path / "copy").exists()


def test_nothing_is_stored_without_the_extra(settings, files, monkeypatch):
    monkeypatch.setitem(sys.modules, "pyrage", None)
    storage = backup_storage(settings, keys=[KEY], files=files)
    with pytest.raises(KeyUnavailable, match=r"raftlog\[encryption\]"):
        storage.save("shop/new", io.BytesIO(ROWS))
    with pytest.raises(KeyUnavailable, match=r"raftlog\[encryption\]"):
        storage.read(PATH)
    assert list(files) == [PATH]


@pytest.mark.parametrize(("command", "expected"), [("check", ["raftlog.E030"]), ("raft run", []), ("migrate", [])])
def test_a_missing_extra_fails_the_check_but_not_the_node(settings, monkeypatch, command, expected):
    settings.RAFTLOG = {"BACKUP_ENCRYPTION_KEYS": [KEY]}
    monkeypatch.setitem(sys.modules, "pyrage", None)
    monkeypatch.setattr(sys, "argv", ["manage.py", *command.split()])
    assert [each.id for each in checks.check_parts()] == expected


def test_a_file_that_is_truncated_or_modified_at_any_byte_is_refused(settings, files):
    storage, whole = backup_storage(settings, keys=[KEY], files=files), files[PATH]
    for size in range(1, len(whole)):
        files[PATH] = whole[:size]
        with pytest.raises(DamagedFile):
            storage.read(PATH)
    wrapped_key = range(len(AGE_HEADER), len(b"\n".join(whole.split(b"\n")[:3])))  # damage looks like another key
    for position in range(len(whole)):
        files[PATH] = bytearray(whole)
        files[PATH][position] ^= 1
        with pytest.raises((DamagedFile, KeyUnavailable) if position in wrapped_key else DamagedFile):
            storage.read(PATH)


class Disconnecting(io.BytesIO):
    def read(self, size):
        if block := super().read(size):
            return block
        raise ConnectionResetError


@pytest.mark.parametrize("download", [Disconnecting, io.BytesIO], ids=["with an exception", "silently"])
@pytest.mark.parametrize("size", [0, 10, 60, -1])
def test_a_download_that_is_interrupted_is_not_reported_as_damage(settings, files, download, size):
    attempts = [download(files[PATH][:size]), io.BytesIO(files[PATH])]
    storage = backup_storage(settings, keys=[KEY], files=files, open=lambda name, mode: attempts.pop(0))
    with pytest.raises(BackupError, match="Connection") as raised:
        storage.read(PATH)
    assert raised.type is BackupError


def test_nothing_is_stored_if_the_disk_has_no_room_for_the_encrypted_copy(settings, files, monkeypatch):
    class Full(io.BytesIO):
        def write(self, block):
            raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(encryption, "_temporary_file", lambda *arguments: Full())
    with pytest.raises(BackupError, match="No space left"):
        backup_storage(settings, keys=[KEY], files=files).save("shop/new", io.BytesIO(ROWS))
    assert list(files) == [PATH]


def test_the_error_for_a_downloaded_file_says_how_to_decrypt_it(files, tmp_path):
    (tmp_path / "copy").write_bytes(files[PATH])
    with pytest.raises(SnapshotError, match="age -d"):
        read_header(tmp_path / "copy")


def test_the_keys_can_come_from_the_environment_and_are_masked(settings, monkeypatch):
    settings.RAFTLOG = {"BACKUP_ENCRYPTION_KEYS": [KEY]}
    monkeypatch.setenv("RAFTLOG_BACKUP_ENCRYPTION_KEYS", f"{OTHER_KEY}, {KEY}")
    loaded = load_settings()
    assert loaded.backup_encryption_keys == [OTHER_KEY, KEY]
    assert KEY not in repr([loaded, loaded.backup_encryption_keys, SafeExceptionReporterFilter().get_safe_settings()])


def test_the_encrypted_copy_is_flushed_while_it_is_written(settings, monkeypatch):
    flushes = record_flushes(monkeypatch)
    backup_storage(settings, keys=[KEY], files={}).save(PATH, io.BytesIO(bytes(5 * STEP)))
    assert len(flushes) >= 3
