"""A snapshot has the files as of its own index, whatever has been applied since (rule: files)."""

import os
import random
from unittest.mock import Mock

import pytest

from raftlog.exceptions.storage import SnapshotError
from raftlog.uploads.media import Media
from raftlog.uploads.snapshot import (
    BATCH_FILES,
    adopt_files,
    check_root,
    contents_kept,
)
from tests.uploads.hosts import Host, Log, copy, tree


@pytest.fixture(autouse=True)
def _no_syncs(monkeypatch):
    monkeypatch.setattr("os.fsync", lambda descriptor: None)


def random_entry(log, rng):
    name, data = rng.choice([b"a", b"b", b"a/b", b"a/c", b"b/a/\xff"]), rng.randbytes(3)
    choice = rng.randrange(6)
    if choice == 0:
        return log.entry("write", data=data)
    if choice == 1 and (begun := [entry.index for entry in log.entries if b"\xa5write" in entry.payload]):
        return log.entry("save", name, upload=begun[-1], offset=3, data=data, overwrite=True)
    if choice == 2 and log.entries:
        return log.add(log.entries[-1].payload)
    return log.entry("delete", name) if choice == 3 else log.entry("save", name, data=data, overwrite=choice == 4)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_a_snapshot_of_any_index_and_the_entries_after_it_give_the_same_files_and_results(tmp_path, seed):
    source, target, rng = Host(tmp_path / "a"), Host(tmp_path / "b"), random.Random(seed)
    log, trees, outcomes = Log(source), {}, []
    for index in range(1, 31):
        outcomes.append(log.apply(random_entry(log, rng)))
        trees[index] = tree(source.root)
    for index in rng.sample(sorted(trees), 8):  # the target is sometimes ahead of the snapshot, and sometimes behind
        copy(source, index, target)
        assert tree(target.root) == trees[index]
        last = rng.randint(index, 30)
        assert [target.apply(entry) for entry in log.entries[index:last]] == outcomes[index:last]
        assert tree(target.root) == trees[last]
    assert target.notes == []


def test_a_deleted_file_is_kept_while_a_snapshot_is_made_and_a_later_one_is_refused(tmp_path):
    source, target = Host(tmp_path / "a"), Host(tmp_path / "b")
    log = Log(source)
    log.do("save", b"d/a", data=b"one", file_mode=0o640, directory_mode=0o750)
    source.purge(1)
    modified = (source.root / "d/a").stat().st_mtime
    with contents_kept(source.data_dir):
        log.do("delete", b"d/a")
        assert not source.purge(2)
        copy(source, 1, target)
    assert tree(target.root) == {"d": None, "d/a": b"one"}
    assert [(target.root / name).stat().st_mode & 0o777 for name in ("d", "d/a")] == [0o750, 0o640]
    assert (target.root / "d/a").stat().st_mtime == modified
    assert source.purge(2)
    with pytest.raises(SnapshotError, match="only from entry 2 on"):
        copy(source, 1, target)


def test_files_that_the_cluster_never_had_are_moved_aside(tmp_path):
    source, target = Host(tmp_path / "a"), Host(tmp_path / "b")
    for host, files in ((source, {"same": "1", "other": "2"}), (target, {"same": "1", "other": "3", "own": "4"})):
        (host.root / "d").mkdir(parents=True)
        for name, text in files.items():
            (host.root / "d" / name).write_text(text)
    adopt_files(source.media, 1)
    copy(source, 1, target)
    assert tree(target.root) == tree(source.root)
    [aside] = target.media.directory.glob("moved-aside-*")
    assert tree(aside) == {"d": None, "d/other": b"3", "d/own": b"4"}


def test_a_file_that_was_removed_by_hand_does_not_prevent_backups(tmp_path, caplog):
    source, target = Host(tmp_path / "a"), Host(tmp_path / "b")
    Log(source).do("save", b"a")
    source.purge(1)
    (source.root / "a").unlink()
    copy(source, 1, target)
    assert "a was removed from this host without the storage" in caplog.text


def test_a_cluster_without_replicated_files_leaves_media_root_alone(tmp_path):
    target = Host(tmp_path / "b")
    (target.root / "own").mkdir(parents=True)
    copy(Host(tmp_path / "a"), 1, target)
    assert (tree(target.root), target.exists) == ({"own": None}, False)


def test_links_and_placeholders_stay_on_their_own_host(tmp_path):
    source, target = Host(tmp_path / "a"), Host(tmp_path / "b")
    (tmp_path / "picture").write_text("not an upload")
    for host, name in ((source, "of a"), (target, "of b")):
        host.root.mkdir()
        (host.root / name).symlink_to(tmp_path / "picture")
    (source.root / "upload").write_text("x")
    (target.root / "empty").mkdir()
    (target.root / "empty/.gitkeep").touch()
    adopt_files(source.media, 1)
    copy(source, 1, target)
    assert sorted(tree(target.root)) == ["empty", "empty/.gitkeep", "of b", "upload"]
    assert [target.local_change(name) for name in target.media.file_names()] == ["", "", ""]


def test_a_symbolic_link_to_a_directory_is_not_adopted(tmp_path):
    host = Host(tmp_path)
    host.root.mkdir()
    (host.root / "link").symlink_to(host.data_dir)
    with pytest.raises(SnapshotError, match="link is a symbolic link"):
        adopt_files(host.media, 1)


@pytest.mark.parametrize(("root", "words"), [("", "MEDIA_ROOT is not set"), (".", "holds only uploaded files")])
def test_media_root_must_be_a_directory_of_its_own(tmp_path, root, words):
    with pytest.raises(OSError, match=words):
        check_root(Media(tmp_path / "data", root and tmp_path))


def test_media_root_must_not_contain_the_files_of_another_storage(tmp_path, settings):
    settings.MEDIA_ROOT = tmp_path / "media"
    backups = {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": tmp_path / "media/b"}}
    settings.STORAGES = {"default": {"BACKEND": "raftlog.files.ReplicatedStorage"}, "backups": backups}
    with pytest.raises(OSError, match="media/b, which belongs to"):
        check_root(Media(tmp_path / "data", settings.MEDIA_ROOT))


def test_a_file_is_synced_once_before_it_has_a_name_and_its_directory_at_the_end(tmp_path, monkeypatch):
    source, target = Host(tmp_path / "a"), Host(tmp_path / "b")
    (source.root / "d").mkdir(parents=True)
    for number in range(BATCH_FILES + 3):
        (source.root / f"d/{number}").write_text(str(number))
    adopt_files(source.media, 1)
    syncs = []  # the inode, and those that had names by then

    def named():
        return {path.stat().st_ino for path in target.root.glob("d/*")}

    monkeypatch.delattr("fcntl.F_FULLFSYNC", raising=False)
    monkeypatch.setattr("os.fsync", lambda descriptor: syncs.append((os.fstat(descriptor).st_ino, named())))
    copy(source, 1, target)
    assert tree(target.root) == tree(source.root)
    assert {inode for inode, had_names in syncs if inode not in had_names} >= named()
    assert ((target.root / "d").stat().st_ino, named()) in syncs
    assert len(syncs) < BATCH_FILES + 15


def test_a_file_whose_sync_fails_gets_no_name(tmp_path, monkeypatch):
    source, target = Host(tmp_path / "a"), Host(tmp_path / "b")
    Log(source).do("save", b"a", data=b"one")
    monkeypatch.setattr("raftlog.uploads.snapshot.sync_file", Mock(side_effect=OSError("I/O error")))
    with pytest.raises(OSError, match="I/O error"):
        copy(source, 1, target)
    assert tree(target.root) == {}
