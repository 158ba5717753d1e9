"""FILE entries get the same result everywhere, and take effect once (rule: files)."""

import errno
import itertools
import os

import pytest

from raftlog.uploads.state_machine import UPLOAD_TTL
from tests.uploads.hosts import Host, Log, tree


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path / "a")


@pytest.fixture
def log(host):
    return Log(host)


def test_a_duplicate_gets_the_first_result_and_changes_nothing(log, host):
    saved = log.entry("save", b"a", data=b"one")
    first = log.apply(saved)
    assert log.apply(log.add(saved.payload)) == first
    log.do("delete", b"a")
    host.purge(len(log.entries))
    assert log.apply(log.add(saved.payload)).result == b"ETIMEDOUT"
    assert tree(host.root) == {}
    assert host.catalog.execute("SELECT count(*) FROM results").fetchall() == [(1,)]


@pytest.mark.parametrize("name", [b"../x", b"/x", b"a//x", b"a/./x", b"", b"x\0", b"x" * 256, b"x/" * 512 + b"x"])
def test_a_name_that_cannot_be_under_media_root_is_a_result(log, host, tmp_path, name):
    assert {log.do("save", name), log.do("delete", name)} <= {"EINVAL", "ENAMETOOLONG"}
    assert tree(host.root) == {}
    assert {path.name for path in host.root.parent.iterdir()} == {"data", "media"}


def test_what_one_host_has_in_the_way_is_moved_aside_and_decides_nothing(log, host, tmp_path):
    log.hosts.append(clean := Host(tmp_path / "b"))
    (outside := tmp_path / "outside").mkdir()
    (outside / "secret").write_text("kept")
    (host.root / "directory").mkdir(parents=True)
    (host.root / "file").write_text("mine")
    (host.root / "other").write_text("mine too")
    (host.root / "link").symlink_to(outside)
    (host.root / "alias").symlink_to(outside / "secret")
    assert log.do("delete", b"link/secret") == ""
    for name in (b"directory", b"file/x", b"other", b"link/secret", b"alias"):
        assert log.do("save", name, data=b"new") == ""
    assert tree(host.root) == tree(clean.root)
    assert tree(outside) == {"secret": b"kept"}
    [aside] = host.media.directory.glob("moved-aside-*")
    assert [(aside / name).read_text() for name in ("file", "other")] == ["mine", "mine too"]
    assert (len(host.notes), clean.notes) == (5, [])


def test_a_vacuum_leaves_no_trace_of_a_deleted_name(log, host):
    def has_trace():
        return any(b"diagnosis" in path.read_bytes() for path in host.media.directory.glob("catalog*"))

    log.do("save", b"diagnosis.pdf")
    log.do("delete", b"diagnosis.pdf")
    host.purge(len(log.entries))
    assert has_trace()
    host.vacuum()
    assert not has_trace()


def test_an_abandoned_upload_expires_and_its_space_is_freed(log, host):
    log.do("write", data=b"begun")
    assert host.purge(1)
    assert tree(host.media.contents) == {"1": b"begun"}
    log.time += UPLOAD_TTL + 1
    assert log.do("save", b"late", upload=1, offset=5, data=b"!") == "ETIMEDOUT"
    assert not host.purge(1)  # a snapshot of the database may still be at entry 1
    assert host.purge(2)
    assert tree(host.media.contents) == tree(host.root) == {}


@pytest.mark.slow
@pytest.mark.parametrize("has_links", [True, False], ids=["one file system", "two file systems"])
def test_an_entry_that_fails_at_any_step_can_be_repeated(tmp_path, monkeypatch, has_links):
    steps, failing = itertools.count(), -1

    def failing_version(function):
        def call(*arguments, **keywords):
            if next(steps) == failing:
                raise KeyboardInterrupt  # as if the process had died
            return function(*arguments, **keywords)

        return call

    def no_link(*arguments):
        raise OSError(errno.EXDEV, "another file system")

    monkeypatch.setattr(os, "link", os.link if has_links else no_link)
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)
    for name in ("fsync", "link", "replace", "mkdir", "rmdir"):
        monkeypatch.setattr(os, name, failing_version(getattr(os, name)))
    log = Log()
    log.entry("write", data=b"first ", file_mode=0o444)
    log.entry("save", b"d/a", upload=1, offset=6, data=b"half", file_mode=0o444)
    log.entry("save", b"d/a", data=b"second", overwrite=True)
    log.entry("save", b"e/b", data=b"third")
    log.entry("delete", b"e/b")
    log.entry("delete", b"e")
    for number in itertools.count():
        host, failing = Host(tmp_path / str(number)), -1
        host.catalog.execute("PRAGMA synchronous = OFF")
        steps, failing, has_failed = itertools.count(), number, False
        for entry in log.entries:
            try:
                outcome = host.apply(entry)
            except KeyboardInterrupt:
                has_failed = True
                assert host.applied == entry.index - 1
                outcome = host.apply(entry)
            assert outcome.result == b""
        assert (tree(host.root), host.notes) == ({"d": None, "d/a": b"second"}, [])
        assert tree(host.media.contents) == {"1": b"first half", "3": b"second", "4": b"third"}
        if not has_failed:
            break
    assert number > 15


def test_a_file_and_its_names_are_synced_before_the_entry_counts_as_applied(log, host, monkeypatch):
    log.do("save", b"first")
    synced = set()

    def fsync(descriptor):
        assert host.catalog.in_transaction
        synced.add(os.fstat(descriptor).st_ino)

    monkeypatch.setattr(os, "fsync", fsync)
    log.do("save", b"d/e/file", data=b"x")
    assert synced >= {(host.root / name).stat().st_ino for name in ("", "d", "d/e", "d/e/file")}
    synced.clear()
    log.do("delete", b"d/e/file")
    assert (host.root / "d/e").stat().st_ino in synced
