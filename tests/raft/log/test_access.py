"""Users who may write the database may use the files of a node, by mode, group and owner. Nobody else may."""

import contextlib
import fcntl
import os
import socket
import stat
import tempfile
from pathlib import Path

import pytest

from raftlog.raft.log.access import make_database, open_beside, share_socket
from raftlog.raft.log.filesystem import RealFileSystem
from tests.other_users import as_root, as_user

APP, WEB, OTHER_USER = 20_001, 20_002, 20_003  # users
SITE = 20_100  # the group of APP and WEB


def mode_of(path):
    return stat.S_IMODE(os.stat(path).st_mode)


@contextlib.contextmanager
def umask(mask):
    before = os.umask(mask)
    try:
        yield
    finally:
        os.umask(before)


@pytest.mark.parametrize(
    ("directory_mode", "mask", "expected"),
    [(0o755, 0o022, 0o640), (0o755, 0o077, 0o600), (0o775, 0o022, 0o660), (0o777, 0o000, 0o660)],
)
def test_other_users_have_no_rights_to_a_new_database(tmp_path, directory_mode, mask, expected):
    tmp_path.chmod(directory_mode)
    with umask(mask):
        make_database(f"{tmp_path}/db")
    assert mode_of(tmp_path / "db") == expected


def test_an_existing_database_is_left_alone(tmp_path):
    path = tmp_path / "db"
    path.write_text("rows")
    path.chmod(0o644)
    make_database(str(path))
    assert (path.read_text(), mode_of(path)) == ("rows", 0o644)


@pytest.mark.parametrize(("database_mode", "expected"), [(0o600, 0o600), (0o644, 0o600), (0o664, 0o660)])
def test_a_lock_file_is_for_those_who_may_write_the_database(tmp_path, database_mode, expected):
    database, lock = tmp_path / "db", tmp_path / "db-write-lock"
    database.touch()
    lock.touch(mode=0o644)  # the lock file is older than the database's present mode
    database.chmod(database_mode)
    os.close(open_beside(str(lock), str(database)))
    assert mode_of(lock) == expected


@pytest.fixture
def site():
    """A directory of the user APP and the group SITE, which all users can reach. Pytest's own directories admit one
    user only."""
    with tempfile.TemporaryDirectory() as name:
        os.chown(name, APP, SITE)
        os.chmod(name, 0o775)
        yield Path(name)


@as_root
def test_the_web_server_s_user_writes_and_another_user_cannot_hold_the_write_lock(site):
    database, lock = f"{site}/db", f"{site}/db-write-lock"

    def lock_it():
        descriptor = os.open(lock, os.O_RDONLY)
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)

    assert as_user(APP, SITE, lambda: (make_database(database), os.close(open_beside(lock, database))))
    assert as_user(WEB, SITE, lambda: os.close(open_beside(lock, database)))
    assert as_user(WEB, SITE, lambda: open(database, "r+b").close())
    assert not as_user(OTHER_USER, OTHER_USER, lock_it)
    assert not as_user(OTHER_USER, OTHER_USER, lambda: open(database, "rb").close())


@as_root
def test_the_nodes_socket_is_open_to_the_group_and_to_no_other_user(site):
    database, directory = f"{site}/db", site / "raft"
    path = directory / "node.sock"

    def serve():
        make_database(database)
        RealFileSystem().make_directory(str(directory))
        with umask(0o177), socket.socket(socket.AF_UNIX) as server:
            server.bind(str(path))
        share_socket(path, database)

    def connect():
        with socket.socket(socket.AF_UNIX) as client, contextlib.suppress(ConnectionRefusedError):
            client.connect(str(path))

    assert as_user(APP, SITE, serve)
    assert as_user(WEB, SITE, connect)
    assert not as_user(WEB, SITE, lambda: os.listdir(directory))
    assert not as_user(OTHER_USER, OTHER_USER, connect)


@as_root
def test_files_that_root_makes_belong_to_the_owner_of_their_directory(site):
    disk = RealFileSystem()
    disk.make_directory(f"{site}/raft")
    disk.create(f"{site}/raft/file", 512).close()
    disk.lock(f"{site}/raft/lock").release()
    make_database(f"{site}/db")
    os.close(open_beside(f"{site}/db-write-lock", f"{site}/db"))
    for name in ("raft", "raft/file", "raft/lock", "db", "db-write-lock"):
        found = os.stat(site / name)
        assert (name, found.st_uid, found.st_gid) == (name, APP, SITE)
