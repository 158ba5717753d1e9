"""The operating system's files do what the protocol says."""

import errno
import fcntl
import os
import resource
from unittest import mock

import pytest

from raftlog.exceptions.storage import DirectoryInUse
from raftlog.raft.log.filesystem import RealFileSystem

filesystem = RealFileSystem()


def test_create_reserves_zeros_and_is_exclusive(tmp_path):
    path = str(tmp_path / "a")
    file = filesystem.create(path, 3 << 20)
    assert file.size() == 3 << 20
    assert file.pread(3 << 20, 0) == bytes(3 << 20)
    assert os.stat(path).st_blocks * 512 >= 3 << 20
    with pytest.raises(FileExistsError):
        filesystem.create(path, 10)
    file.close()


@pytest.mark.parametrize("number", [errno.EOPNOTSUPP, errno.EINVAL])
def test_create_writes_zeros_where_space_cannot_be_reserved(tmp_path, monkeypatch, number):
    def refuse(descriptor, offset, size):
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(os, "posix_fallocate", refuse, raising=False)
    file = filesystem.create(str(tmp_path / "a"), (2 << 20) + 5)
    assert file.pread(3 << 20, 0) == bytes((2 << 20) + 5)
    file.close()


def test_a_disk_that_takes_no_bytes_is_full(tmp_path, monkeypatch):
    """Also where pwrite() says so by 0 instead of an error: asking again would never end."""
    answers = iter([0])
    monkeypatch.delattr(os, "posix_fallocate", raising=False)
    monkeypatch.setattr(os, "pwrite", lambda *_: next(answers))
    with pytest.raises(OSError, match="no more bytes could be written"):
        filesystem.create(str(tmp_path / "a"), 10)
    assert os.listdir(tmp_path) == []


@pytest.fixture
def macos_calls(monkeypatch):
    """Records the system calls that sync, on a system with F_FULLFSYNC."""
    calls = mock.Mock()
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", calls.fcntl)
    monkeypatch.setattr(os, "fsync", calls.fsync)
    return calls


def test_macos_flushes_the_drives_cache_for_files_and_directories(tmp_path, macos_calls):
    filesystem.create(str(tmp_path / "a"), 10).sync()
    filesystem.sync_directory(str(tmp_path))
    assert macos_calls.mock_calls == [mock.call.fcntl(mock.ANY, fcntl.F_FULLFSYNC)] * 2


def test_macos_falls_back_to_fsync_only_if_the_file_system_lacks_the_full_sync(tmp_path, macos_calls):
    file = filesystem.create(str(tmp_path / "a"), 10)
    macos_calls.fcntl.side_effect = [OSError(errno.ENOTSUP, "not supported"), OSError(errno.EIO, "I/O error")]
    file.sync()
    with pytest.raises(OSError, match="I/O error"):
        file.sync()
    assert [name for name, *_ in macos_calls.mock_calls] == ["fcntl", "fsync", "fcntl"]


def test_an_empty_file_can_be_written(tmp_path):
    (tmp_path / "a").touch()
    file = filesystem.open(str(tmp_path / "a"), writable=True)
    file.pwrite(b"x" * 10, 0)
    assert file.pread(20, 0) == b"x" * 10


def test_create_without_room_leaves_no_file(tmp_path):
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, limits[1]))
    try:
        with pytest.raises(OSError, match=r"File too large|No space") as caught:
            filesystem.create(str(tmp_path / "a"), 4 << 20)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert caught.value.errno in (errno.EFBIG, errno.ENOSPC)
    assert os.listdir(tmp_path) == []


def test_writes_are_read_back_and_leave_zeros_behind_them(tmp_path):
    file = filesystem.create(str(tmp_path / "a"), 4 << 20)
    expected = bytearray(4 << 20)
    for number, offset in enumerate([0, 512, 1024, (1 << 20) + 4096, (2 << 20) - 512, (4 << 20) - 512]):
        data = bytes([number + 1]) * 512
        file.pwrite(data, offset)
        expected[offset : offset + 512] = data
        assert file.pread(4 << 20, 0) == expected
    file.sync()
    file.close()
    file = filesystem.open(str(tmp_path / "a"), writable=True)
    file.pwrite(b"y" * 1024, 2 << 20)
    expected[2 << 20 : (2 << 20) + 1024] = b"y" * 1024
    assert file.pread(4 << 20, 0) == expected
    assert file.size() == 4 << 20
    file.close()


def test_zeros_ahead_never_overwrite_earlier_writes(tmp_path):
    path = str(tmp_path / "a")
    file = filesystem.create(path, 4 << 20)
    file.pwrite(b"a" * 512, 0)
    file.pwrite(b"b" * 512, 3 << 20)
    file.close()
    file = filesystem.open(path, writable=True)
    file.pwrite(b"c" * 512, (1 << 20) + 512)
    file.pwrite(b"d" * 512, 2 << 20)
    assert file.pread(512, 0) == b"a" * 512
    assert file.pread(512, 3 << 20) == b"b" * 512
    file.close()


def test_read_at_the_end_is_short(tmp_path):
    file = filesystem.create(str(tmp_path / "a"), 100)
    assert len(file.pread(80, 50)) == 50
    assert file.pread(10, 100) == b""
    file.close()


def test_close_is_idempotent_and_final(tmp_path):
    file = filesystem.create(str(tmp_path / "a"), 10)
    file.close()
    file.close()
    with pytest.raises(OSError, match="Bad file descriptor"):
        file.pread(1, 0)


def test_files_are_listed_renamed_and_removed(tmp_path):
    path = str(tmp_path / "x" / "y")
    filesystem.make_directory(path)
    filesystem.make_directory(path)
    filesystem.create(f"{path}/b", 0).close()
    filesystem.create(f"{path}/a", 0).close()
    filesystem.rename(f"{path}/b", f"{path}/c")
    filesystem.sync_directory(path)
    assert filesystem.list_directory(path) == ["a", "c"]
    filesystem.remove(f"{path}/a")
    assert not filesystem.exists(f"{path}/a")
    assert filesystem.exists(f"{path}/c")
    with pytest.raises(FileNotFoundError):
        filesystem.open(f"{path}/a")


def test_lock_is_exclusive_and_names_its_holder(tmp_path):
    lock = filesystem.lock(str(tmp_path / "lock"))
    with pytest.raises(DirectoryInUse, match=f"process {os.getpid()}"):
        filesystem.lock(str(tmp_path / "lock"))
    lock.release()
    lock.release()
    filesystem.lock(str(tmp_path / "lock")).release()
