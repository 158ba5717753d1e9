"""A snapshot is installed into the file that application connections have open (rule: installed snapshots)."""

import errno
import os
import signal
import sqlite3
import threading
from contextlib import closing
from types import SimpleNamespace

import pytest
from django.db import connections, transaction

from raftlog.backends.sqlite3 import idle_pool, staging
from raftlog.backends.sqlite3 import snapshot as sqlite
from raftlog.backends.sqlite3.apply.versions import Versions
from raftlog.exceptions.database import TransactionConflict
from raftlog.exceptions.storage import SnapshotError
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.snapshots import make as snapshots
from raftlog.snapshots.file import BLOCK_BYTES
from tests.backends.conftest import ALIAS, make_database
from tests.backends.sqlite3.snapshots import replicated, set_applied_index, snapshot_of
from tests.flushes import record_flushes, sizes_of

__all__ = ["make_database", "replicated"]  # fixtures


def names(database):
    return [name for (name,) in database.run("SELECT name FROM parent ORDER BY name")]


def read_install_write(database, snapshot, expected):
    with transaction.atomic(using=ALIAS):
        assert names(database) == expected
        snapshots.install_snapshot(ALIAS, snapshot)
        database.run("UPDATE parent SET rank = 5 WHERE name = 'first'")


def test_an_open_connection_reads_the_new_content_and_captures_under_the_new_schema(replicated, tmp_path):
    replicated.run("INSERT INTO parent (name, rank) VALUES ('in the snapshot', 2)")
    snapshot_of(replicated, tmp_path / "snapshot")
    replicated.run("ALTER TABLE parent ADD COLUMN later text")
    replicated.run("UPDATE parent SET name = 'changed'  WHERE rank = 1")
    assert replicated.run("SELECT later FROM parent WHERE rank = 1") == [(None,)]
    changes = []
    replicated.log.observers[:] = [lambda index, body, apply_result: changes.append(index)]

    snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")

    assert names(replicated) == ["first", "in the snapshot"]
    replicated.run("UPDATE parent SET name = 'after' WHERE rank = 2")
    replicated.run("INSERT INTO child (parent_id, note) VALUES (1, 'x')")
    assert names(replicated) == ["after", "first"]
    assert len(changes) == 2
    assert "child" in Versions(sqlite3.connect(tmp_path / "db.sqlite3")).tables()


def test_a_reader_keeps_its_snapshot_while_a_snapshot_is_installed(replicated, tmp_path):
    snapshot_of(replicated, tmp_path / "snapshot")
    replicated.run("INSERT INTO parent (name, rank) VALUES ('second', 2)")
    with transaction.atomic(using=ALIAS):
        assert names(replicated) == ["first", "second"]
        snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")
        assert names(replicated) == ["first", "second"]
    assert names(replicated) == ["first"]


def test_a_transaction_that_read_before_a_snapshot_of_an_older_state_conflicts_when_it_writes(replicated, tmp_path):
    snapshot_of(replicated, tmp_path / "snapshot")
    replicated.run("INSERT INTO parent (name, rank) VALUES ('second', 2)")
    with pytest.raises(TransactionConflict, match="another snapshot of the database was installed"):
        read_install_write(replicated, tmp_path / "snapshot", ["first", "second"])
    assert replicated.run("SELECT rank FROM parent") == [(1,)]


def test_a_transaction_that_read_before_a_snapshot_of_another_cluster_conflicts(replicated, tmp_path):
    snapshot_of(replicated, tmp_path / "snapshot")
    set_applied_index(replicated, 7, "d" * 32)
    replicated.connection.close()
    with pytest.raises(TransactionConflict, match="another snapshot of the database was installed"):
        read_install_write(replicated, tmp_path / "snapshot", ["first"])


def test_a_snapshot_waits_for_the_transaction_that_has_the_hosts_write_lock(replicated, tmp_path):
    snapshot_of(replicated, tmp_path / "snapshot")
    with transaction.atomic(using=ALIAS):
        replicated.run("INSERT INTO parent (name, rank) VALUES ('second', 2)")
        installing = threading.Thread(target=snapshots.install_snapshot, args=(ALIAS, tmp_path / "snapshot"))
        installing.start()
        assert names(replicated) == ["first", "second"]
    installing.join(60)
    assert not installing.is_alive()
    assert names(replicated) == ["first"]


def test_a_snapshot_comes_into_a_file_with_pages_of_another_size_and_keeps_its_rowids(replicated, tmp_path):
    replicated.run("INSERT INTO plain WITH RECURSIVE n (i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 50) "
                   "SELECT i, 'row ' || i FROM n")  # fmt: skip
    replicated.run("DELETE FROM plain WHERE a % 3 = 1")
    expected = replicated.run("SELECT rowid, a, b FROM plain ORDER BY 1")
    snapshot_of(replicated, tmp_path / "snapshot")
    path = tmp_path / "other.sqlite3"
    other = sqlite3.connect(path)
    other.executescript("PRAGMA page_size = 1024; PRAGMA journal_mode = WAL; CREATE TABLE t (a)")
    settings = connections[ALIAS].settings_dict
    before, settings["NAME"] = settings["NAME"], str(path)
    try:
        snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")
    finally:
        settings["NAME"] = before
    assert other.execute("PRAGMA page_size").fetchone() == (1024,)
    assert other.execute("SELECT rowid, a, b FROM plain ORDER BY 1").fetchall() == expected
    assert other.execute("SELECT count(*) FROM sqlite_master WHERE name = 't'").fetchone() == (0,)
    other.close()
    assert not (tmp_path / "snapshot.pages").exists()


def test_a_process_killed_at_any_step_of_an_install_leaves_the_old_or_the_new_database(
    replicated, tmp_path, monkeypatch
):
    monkeypatch.setattr(sqlite, "STEP_PAGES", 8)
    replicated.run(
        "INSERT INTO plain WITH RECURSIVE n (i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 400) "
        "SELECT i, hex(randomblob(80)) FROM n"
    )
    header = snapshot_of(replicated, tmp_path / "snapshot")
    replicated.run("DELETE FROM plain")
    replicated.run("INSERT INTO plain VALUES ('old', 0)")
    set_applied_index(replicated, 9)
    connections.close_all()  # the child process must inherit no connection

    # The check of the file and its staging report progress for each block, then each step does.
    blocks = 2 * -(-header.database_bytes // BLOCK_BYTES)
    steps = -(-header.database_bytes // (4096 * 8))
    assert steps > 4
    left = {kill_in_child(tmp_path / "snapshot", blocks + step, tmp_path) for step in range(1, steps + 1)}
    assert left == {(9, 1), (header.index, 400)}


def kill_in_child(snapshot, calls, directory):
    """Install in a process that kills itself after so many reports of progress. Returns (index, rows) then."""
    child = os.fork()
    if child == 0:
        signal.alarm(120)  # ends a child that hangs
        progress = iter(range(1, calls + 1))

        def on_progress(done, total):
            if next(progress) == calls:
                os.kill(os.getpid(), signal.SIGKILL)

        try:
            snapshots.install_snapshot(ALIAS, snapshot, on_progress=on_progress)
        finally:
            os._exit(1)
    _, status = os.waitpid(child, 0)
    assert os.WTERMSIG(status) == signal.SIGKILL
    found = sqlite3.connect(directory / "db.sqlite3")
    try:
        assert found.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        (index,) = found.execute("SELECT applied_index FROM raftlog_appliedindex").fetchone()
        (rows,) = found.execute("SELECT count(*) FROM plain").fetchone()
        return index, rows
    finally:
        found.close()


def test_a_snapshot_is_made_while_others_write(replicated, tmp_path):
    """The snapshot is of the moment when it began, without later commits."""
    progress = []

    def write_once(done, total):
        if not progress:
            replicated.run("INSERT INTO parent (name, rank) VALUES ('meanwhile', 3)")
        progress.append((done, total))

    made = snapshots.make_snapshot(
        ALIAS, tmp_path / "snapshot", lambda index, term: LogBase(index=index, term=term), on_progress=write_once
    )
    assert made.rows["parent"] == 1
    assert names(replicated) == ["first", "meanwhile"]
    assert progress[-1][0] == progress[-1][1]


def test_a_file_that_is_named_by_a_uri_does_not_pass_for_durable(replicated, monkeypatch):
    """Compaction would drop entries that a power cut takes from the database, too."""
    settings = connections[ALIAS].settings_dict
    monkeypatch.setitem(settings, "NAME", f"file:{settings['NAME']}")
    with pytest.raises(SnapshotError, match=r"is the URI .* Give a path"):
        sqlite.make_durable(ALIAS)


@pytest.mark.slow
@pytest.mark.parametrize("is_new", [True, False])
def test_the_pages_of_a_new_database_do_not_pass_through_its_wal(replicated, tmp_path, is_new):
    replicated.run("INSERT INTO parent (name, rank) VALUES (hex(zeroblob(5000000)), 2)")
    snapshot_of(replicated, tmp_path / "snapshot")
    replicated.connection.close()
    idle_pool.close_all()
    if is_new:
        (tmp_path / "db.sqlite3-filling").touch()
    wal, sizes = tmp_path / "db.sqlite3-wal", []
    snapshots.install_snapshot(
        ALIAS, tmp_path / "snapshot", lambda *_: sizes.append(wal.exists() and wal.stat().st_size)
    )
    assert (max(sizes) < 1_000_000) == is_new
    [(_, needed)] = snapshots.space_to_install(ALIAS, snapshots.estimated_size(ALIAS))
    assert needed == (1 if is_new else 2) * snapshots.estimated_size(ALIAS)
    (tmp_path / "db.sqlite3-filling").unlink(missing_ok=True)
    assert replicated.run("PRAGMA journal_mode") == [("wal",)]


def test_a_backup_that_would_fill_the_disk_is_refused(replicated, tmp_path, monkeypatch):
    monkeypatch.setattr("shutil.disk_usage", lambda path: SimpleNamespace(free=1234, total=1 << 40))
    with pytest.raises(SnapshotError, match=r"needs about 67,\d{3},\d{3} bytes .* only 1,234 are free"):
        snapshot_of(replicated, tmp_path / "snapshot")
    assert not list(tmp_path.glob("snapshot*"))


@pytest.mark.slow
def test_a_snapshot_is_flushed_while_it_is_made_and_installed(replicated, tmp_path, monkeypatch):
    replicated.run("INSERT INTO parent (name, rank) VALUES (hex(zeroblob(2000000)), 2)")
    flushes = record_flushes(monkeypatch)
    monkeypatch.setattr(sqlite, "STEP_PAGES", 16)
    snapshot_of(replicated, tmp_path / "snapshot")
    assert len(sizes_of(tmp_path / "snapshot", flushes)) > 4
    flushes.clear()
    snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")
    for name in ("db.sqlite3", "db.sqlite3-wal"):
        assert [each.st_ino for each in flushes].count((tmp_path / name).stat().st_ino) > 10


@pytest.fixture
def filling(replicated, tmp_path):
    """A closed database that applications may not open yet, and whose one row differs from its snapshot's."""
    replicated.run("CREATE INDEX lower_name ON parent (lower(name))")
    header = snapshot_of(replicated, tmp_path / "snapshot")
    replicated.run("UPDATE parent SET name = 'old'")
    set_applied_index(replicated, 0)
    replicated.connection.close()
    idle_pool.close_all()
    (tmp_path / "db.sqlite3-filling").touch()
    return header


def assert_installed(replicated, directory):
    (directory / "db.sqlite3-filling").unlink()
    assert names(replicated) == ["first"]
    assert replicated.run("PRAGMA integrity_check") == [("ok",)]
    assert not [*directory.glob("*-received*"), *directory.glob("*-staged*")]


def test_the_snapshot_itself_becomes_the_database_of_a_host_without_data(replicated, filling, tmp_path):
    (tmp_path / "db.sqlite3").chmod(0o660)
    inode = (tmp_path / "snapshot").stat().st_ino
    snapshots.install_snapshot(ALIAS, tmp_path / "snapshot", may_move=True)
    found = (tmp_path / "db.sqlite3").stat()
    assert (found.st_ino, found.st_size, found.st_mode & 0o777) == (inode, filling.database_bytes, 0o660)
    assert_installed(replicated, tmp_path)


def test_the_replaced_file_keeps_no_disk_space(replicated, filling, tmp_path):
    with (tmp_path / "db.sqlite3").open("rb") as old:
        snapshots.install_snapshot(ALIAS, tmp_path / "snapshot", may_move=True)
        assert os.fstat(old.fileno()).st_size == 0
    assert_installed(replicated, tmp_path)


def test_a_starting_node_removes_the_copy_that_a_killed_installation_has_left(replicated, tmp_path):
    (tmp_path / "db.sqlite3-staged").write_bytes(b"a copy")
    snapshots.resume_install(ALIAS, 7)
    assert not (tmp_path / "db.sqlite3-staged").exists()


def test_a_snapshot_on_another_file_system_is_copied(replicated, filling, tmp_path, monkeypatch):
    def rename(old, new):
        if old == tmp_path / "snapshot":
            raise OSError(errno.EXDEV, "Invalid cross-device link")
        os.replace(old, new)

    monkeypatch.setattr(os, "rename", rename)
    snapshots.install_snapshot(ALIAS, tmp_path / "snapshot", may_move=True)
    assert_installed(replicated, tmp_path)


def test_a_new_database_that_another_program_has_open_is_not_renamed_over(replicated, filling, tmp_path):
    with closing(sqlite3.connect(tmp_path / "db.sqlite3")) as other:
        assert other.execute("SELECT name FROM parent").fetchall() == [("old",)]
        snapshots.install_snapshot(ALIAS, tmp_path / "snapshot", may_move=True)
        assert other.execute("SELECT name FROM parent").fetchall() == [("first",)]
    assert_installed(replicated, tmp_path)


@pytest.mark.parametrize(
    ("module", "step"),
    [
        (sqlite, "move_snapshot"),
        (staging, "_rebuild_computed_indexes"),
        (sqlite, "prepare"),
        (sqlite, "_leave_wal_mode"),
        (staging, "rename_durably"),
    ],
)
def test_an_install_that_is_killed_after_moving_its_snapshot_is_resumed(replicated, filling, tmp_path, module, step):
    original = getattr(module, step)

    def then_die(*arguments):
        original(*arguments)
        os.kill(os.getpid(), signal.SIGKILL)

    if not (child := os.fork()):
        try:
            setattr(module, step, then_die)
            snapshots.install_snapshot(ALIAS, tmp_path / "snapshot", may_move=True)
        finally:
            os._exit(1)
    assert os.WTERMSIG(os.waitpid(child, 0)[1]) == signal.SIGKILL
    snapshots.resume_install(ALIAS, filling.index)
    assert_installed(replicated, tmp_path)


def test_only_the_computed_indexes_of_a_table_are_rebuilt():
    with closing(sqlite3.connect(":memory:")) as raw:
        raw.executescript("CREATE TABLE t (a, b); CREATE INDEX whole ON t (a); CREATE INDEX part ON t (a, b) WHERE b")
        statements = []
        raw.set_trace_callback(statements.append)
        staging._rebuild_computed_indexes(raw)
    assert [sql for sql in statements if "REINDEX" in sql] == ['REINDEX main."part"']


def test_a_connection_that_has_not_read_before_the_rename_cannot_use_the_old_file(replicated, filling, tmp_path):
    with closing(sqlite3.connect(tmp_path / "db.sqlite3", timeout=0)) as other:
        snapshots.install_snapshot(ALIAS, tmp_path / "snapshot", may_move=True)
        with pytest.raises(sqlite3.OperationalError, match="locked"):
            other.execute("SELECT name FROM parent")
    assert_installed(replicated, tmp_path)


def test_the_old_journals_are_durably_removed_before_the_rename(filling, tmp_path, monkeypatch):
    headers = []  # of the database at each sync of its directory; byte 18 is 1 once it has left WAL mode
    with (tmp_path / "db.sqlite3").open("rb") as old:

        def sync_directory(self, path):
            if os.fstat(old.fileno()).st_nlink:
                headers.append(os.pread(old.fileno(), 100, 0))

        monkeypatch.setattr(RealFileSystem, "sync_directory", sync_directory)
        snapshots.install_snapshot(ALIAS, tmp_path / "snapshot", may_move=True)
    assert headers[-1][18] == 1


@pytest.mark.parametrize("change", ["another database", "no log", "damage", "damaged index entry"])
def test_a_moved_snapshot_is_discarded_after_a_change_while_the_node_was_down(replicated, filling, tmp_path, change):
    received = (tmp_path / "snapshot").rename(tmp_path / "db.sqlite3-received")
    with closing(sqlite3.connect(tmp_path / "db.sqlite3")) as raw, raw:
        (page,) = raw.execute("SELECT rootpage FROM sqlite_master WHERE name = 'plain'").fetchone()
        if change == "another database":
            raw.execute("UPDATE raftlog_appliedindex SET applied_index = 1")
    if change == "damage":
        with received.open("r+b") as file:
            os.pwrite(file.fileno(), bytes(4096), (page - 1) * 4096)
    if change == "damaged index entry":
        with closing(sqlite3.connect(f"file:{received}?mode=ro", uri=True)) as raw:
            [(page,)] = raw.execute("SELECT rootpage FROM sqlite_master WHERE name = 'sqlite_autoindex_parent_1'")
        with received.open("r+b") as file:
            os.pwrite(file.fileno(), b"other", file.read().index(b"first", (page - 1) * 4096))
    snapshots.resume_install(ALIAS, 0 if change == "no log" else filling.index)
    (tmp_path / "db.sqlite3-filling").unlink()
    assert names(replicated) == ["old"]
    assert not received.exists()
