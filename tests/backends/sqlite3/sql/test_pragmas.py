"""The PRAGMAs that tuning guides recommend are accepted wherever a project runs them, and replication continues."""

from contextlib import nullcontext

import pytest
from django.db import transaction
from django.db.backends.signals import connection_created

from raftlog.exceptions.database import NotReplicable
from tests.backends.conftest import ALIAS

SETTINGS = """
    journal_mode=WAL | main.journal_mode = 'wal' | foreign_keys=ON | busy_timeout=5000 | cache_size=-20000
    | temp_store=MEMORY | mmap_size=134217728 | journal_size_limit=27103364 | wal_autocheckpoint=1000 | threads=4
    | auto_vacuum=INCREMENTAL | incremental_vacuum | incremental_vacuum(100) | page_size=8192 | encoding='UTF-8'
    | locking_mode=NORMAL | analysis_limit=400 | optimize | optimize=0x10002 | trusted_schema=OFF | secure_delete=ON
    | cell_size_check=ON | recursive_triggers=OFF | writable_schema=OFF | ignore_check_constraints=0
    | legacy_alter_table=OFF | cache_spill=OFF | automatic_index=ON | quick_check | shrink_memory
"""
ANYWHERE = [f"PRAGMA {setting.strip()}" for setting in SETTINGS.split("|")]
# SQLite itself rejects the last two inside a transaction.
TUNING = [*ANYWHERE, "PRAGMA synchronous=NORMAL", "PRAGMA wal_checkpoint(TRUNCATE)"]


def assert_replicates(database):
    database.run("INSERT INTO parent (name, rank) VALUES ('kept', 1)")
    database.run("INSERT OR REPLACE INTO parent (name, rank) VALUES ('kept', 2)")
    assert database.run("SELECT rank FROM parent WHERE name = 'kept'") == [(2,)]
    database.assert_equal()


def test_tuning_in_init_command(make_database):
    database = make_database(init_command=";".join(TUNING))
    assert database.run("PRAGMA cache_size") + database.run("PRAGMA temp_store") == [(-20000,), (2,)]
    assert_replicates(database)


def test_tuning_in_a_signal_handler(make_database):
    def tune(connection, **kwargs):
        connection.cursor().executescript(";".join(TUNING))

    connection_created.connect(tune)
    try:
        database = make_database()
    finally:
        connection_created.disconnect(tune)
    assert database.run("PRAGMA busy_timeout") + database.run("PRAGMA temp_store") == [(5000,), (2,)]
    assert_replicates(database)


@pytest.mark.parametrize("is_atomic", [False, True])
def test_tuning_between_writes_as_in_a_migration(database, is_atomic):
    with transaction.atomic(ALIAS) if is_atomic else nullcontext():
        for statement in ANYWHERE if is_atomic else TUNING:
            database.run("INSERT INTO parent (name) VALUES (%s)", statement)
            database.run("SELECT * FROM child WHERE parent_id = 1")  # makes the table a candidate for `optimize`
            database.run(statement)
    assert database.run("SELECT count(*) FROM parent") == [(len(ANYWHERE if is_atomic else TUNING),)]
    assert_replicates(database)


def test_a_request_for_wal_returns_the_mode(make_database):
    assert make_database().run("PRAGMA journal_mode=WAL") == [("wal",)]


@pytest.mark.parametrize(
    "setting",
    ["journal_mode=DELETE", "locking_mode=EXCLUSIVE", "ignore_check_constraints=ON", "user_version=3"],
)
def test_a_harmful_value_is_refused_and_changes_nothing(database, setting):
    name, value = setting.split("=")
    before = database.run(f"PRAGMA {name}")
    with pytest.raises(NotReplicable, match=f"{name} cannot be set to {value}"):
        database.run(f"PRAGMA {setting}")
    assert database.run(f"PRAGMA {name}") == before
