"""If NAME is a symbolic link, for example into a volume, the database stays at the link's target."""

import sqlite3
from contextlib import closing

import pytest

from raftlog.apply.administration import administration_of
from raftlog.backends.sqlite3 import idle_pool
from raftlog.backends.sqlite3 import snapshot as sqlite
from raftlog.snapshots import make as snapshots
from tests.backends.conftest import ALIAS
from tests.backends.sqlite3.snapshots import replicated, snapshot_of

__all__ = ["replicated"]  # a fixture


@pytest.fixture(autouse=True)
def target(tmp_path):
    (tmp_path / "volume").mkdir()
    (tmp_path / "db.sqlite3").symlink_to("volume/shop.db")
    return tmp_path / "volume/shop.db"


def names_in(path):
    with closing(sqlite3.connect(path)) as raw:
        return [name for (name,) in raw.execute("SELECT name FROM parent")]


def disconnect(database):
    database.connection.close()
    idle_pool.close_all()


def test_a_restore_replaces_the_target_and_keeps_the_old_rows_beside_it(replicated, target, tmp_path):
    snapshot_of(replicated, tmp_path / "snapshot")
    replicated.run("UPDATE parent SET name = 'mistake'")
    disconnect(replicated)
    database = administration_of(replicated.connection)
    snapshots.install_snapshot(ALIAS, tmp_path / "snapshot", move_aside=lambda: database.move_aside(tmp_path, "noon"))
    assert names_in(target) == ["first"]
    assert names_in(f"{target}.before-noon") == ["mistake"]
    assert (tmp_path / "db.sqlite3").is_symlink()


@pytest.mark.parametrize("is_resumed", [False, True])
def test_a_host_without_data_gets_its_database_at_the_target(replicated, target, tmp_path, is_resumed):
    snapshot_of(replicated, tmp_path / "snapshot")
    disconnect(replicated)
    target.unlink()
    replicated.connection.begin_filling()
    if is_resumed:
        target.touch()
        (tmp_path / "snapshot").rename(f"{target}-received")
        snapshots.resume_install(ALIAS, 7)
    else:
        snapshots.install_snapshot(ALIAS, tmp_path / "snapshot", may_move=True)
    assert names_in(target) == ["first"]
    assert (tmp_path / "db.sqlite3").is_symlink()


def test_the_wal_is_synced_before_the_log_is_compacted(replicated, target, monkeypatch):
    synced = []
    monkeypatch.setattr(sqlite, "make_durable_file", synced.append)
    sqlite.make_durable(ALIAS)
    assert synced == [target.with_name("shop.db-wal")]


def test_a_large_wal_shrinks(replicated, target, monkeypatch):
    monkeypatch.setattr("raftlog.backends.sqlite3.apply_port.LARGE_WAL", 0)
    with replicated.connection.applying() as port:
        port.release_space()
    assert target.with_name("shop.db-wal").stat().st_size == 0


def test_releases_with_links_of_their_own_share_the_write_lock(replicated, target, tmp_path):
    assert list(tmp_path.rglob("*-write-lock")) == [target.with_name("shop.db-write-lock")]


def test_a_connection_notices_that_the_link_has_another_target(replicated, tmp_path):
    file = replicated.local_transaction.file
    (tmp_path / "other.db").touch()
    (tmp_path / "db.sqlite3").unlink()
    (tmp_path / "db.sqlite3").symlink_to("other.db")
    assert not file.is_same()
