"""After `raft restore`, new rows get no primary key that another database may still hold."""

import io
import json

import msgspec
import pytest
from django.core.management import CommandError, call_command
from django.db import connection

from raftlog.apply.key_counters import key_counters_of
from raftlog.apply.transactions import fragments
from raftlog.apply.transactions.write_set import FAST_PATH, encode_write_set
from raftlog.backends.postgresql.catalog.definitions import Tracker
from raftlog.contrib.backups.make import back_up_to_file
from raftlog.operations.recovery.new_cluster import open_directory
from raftlog.raft.consensus.entries import FRAGMENT
from raftlog.raft.consensus.log_base import LogBase
from tests.apply.log import CLUSTER, inserting
from tests.apply.warehouse.models import Item
from tests.contrib.backups.fakes import overwrite
from tests.contrib.backups.site import FROM_STORAGE, REPLACE, create, release, site
from tests.marks import LONG_POSTGRESQL

__all__ = ["site"]  # the fixture

WARNING = "may be issued again"


def test_keys_continue_after_those_of_the_replaced_database(site):
    site.insert(7)
    site.apply()
    with open_directory(site.settings, cluster_id=CLUSTER):
        pass
    assert WARNING not in site.restore(site.first_backup, *REPLACE)
    assert site.last_key() == 7
    assert list(Item.objects.values_list("pk", flat=True)) == [1]
    connection.close()


def test_keys_continue_after_those_of_the_archive(site):
    for key in (2, 9, 5):
        site.insert(key)
    site.archive()
    site.lose_database()
    site.restore(*FROM_STORAGE, "--to-index", site.first_index + 1)
    assert site.last_key() == 9
    assert sorted(Item.objects.values_list("pk", flat=True)) == [1, 2]
    connection.close()


@pytest.mark.parametrize("replicated", ["sqlite"], indirect=True)
def test_rows_that_get_their_keys_when_applied_are_counted(site):
    site.insert(10)
    for number in range(4):
        write_set = inserting(Item(name=f"without a key {number}", stock=0), base=len(site.log.payloads))
        site.log.add(msgspec.structs.replace(write_set, flags=FAST_PATH))
    site.archive()
    site.lose_database()
    site.restore(*FROM_STORAGE, "--to-index", site.first_index + 2)
    assert site.last_key() == 14
    assert sorted(Item.objects.values_list("pk", flat=True)) == [1, 10, 11]
    connection.close()


def test_the_keys_of_a_large_transaction_are_found(site):
    write_set = site.inserting(30)
    *parts, last = fragments.cut(write_set, fragments.encode_rest(write_set), b"stream")
    for part in parts:
        site.log.raw(site.log.payload(FRAGMENT, encode_write_set(part)))
    site.log.add(last)
    site.archive()
    site.lose_database()
    site.restore(*FROM_STORAGE, "--to-index", site.first_index + 1)
    assert site.last_key() == 30


def test_a_later_backup_shows_the_keys_that_no_archive_has(site):
    site.insert(12)
    site.back_up()
    site.lose_database()
    site.restore(*FROM_STORAGE, "--to-index", site.first_index)
    assert site.last_key() == 12


def test_a_lower_counter_of_the_replaced_database_is_ignored(site):
    site.insert(3)
    site.apply()
    site.insert(8)
    site.archive()
    assert WARNING in site.restore(*FROM_STORAGE)  # that database is behind
    assert site.last_key() == 8


def test_a_restore_that_is_interrupted_and_repeated_keeps_the_keys(site, monkeypatch):
    site.insert(7)
    site.apply()

    def fails(*arguments, **keywords):
        raise OSError("the power went")

    with monkeypatch.context() as patched:
        patched.setattr("raftlog.contrib.backups.restore.begin_new_cluster", fails)
        with pytest.raises(CommandError, match="the power went"):
            site.restore(site.first_backup, *REPLACE)
    for _ in range(2):
        site.restore(site.first_backup, *REPLACE)
    assert site.last_key() == 7


def first_key_after(*statements, table="later"):
    """Run a migration, which ends by inserting a row, and return that row's key."""
    with connection.schema_editor() as editor, connection.cursor() as cursor:
        for statement in statements:
            editor.execute(statement)
        cursor.execute(f"INSERT INTO {table} DEFAULT VALUES RETURNING id")
        [(key,)] = cursor.fetchall()
    connection.close()
    return key


@pytest.mark.parametrize("restores", [1, 2])
@pytest.mark.parametrize("is_renamed_before", [False, True])
@pytest.mark.parametrize("is_renamed_after", [False, True])
def test_a_table_that_is_created_or_renamed_again_reuses_no_key(site, restores, is_renamed_before, is_renamed_after):
    def creating(is_renamed, name):
        return [create(name), f"ALTER TABLE {name} RENAME TO later"] if is_renamed else [create("later")]

    release(*creating(is_renamed_before, "one"), *["INSERT INTO later DEFAULT VALUES"] * 3)
    for _ in range(restores):
        site.restore(site.first_backup, *REPLACE)
        assert site.last_key() == 1
    assert "raftlog_usedkeys" not in connection.introspection.table_names(include_views=True)
    assert first_key_after(*creating(is_renamed_after, "another")) == 4


@pytest.mark.parametrize("replicated", [LONG_POSTGRESQL], indirect=True)
def test_the_view_of_the_used_keys_has_the_objects_that_its_entry_expects(site, monkeypatch):
    """Otherwise a node would hold that entry."""
    found, differences = [], Tracker.differences
    monkeypatch.setattr(Tracker, "differences", lambda *arguments: found.append(differences(*arguments)) or found[-1])
    release(create("later"), "INSERT INTO later DEFAULT VALUES")
    site.restore(site.first_backup, *REPLACE)
    site.last_key()
    assert found == [[]]


def test_a_backup_keeps_the_used_keys(site):
    release(create("later"), "INSERT INTO later DEFAULT VALUES")
    site.restore(site.first_backup, *REPLACE)
    site.last_key()
    header = back_up_to_file("default", site.directory / "second", LogBase, lambda done, total: None)
    counters = key_counters_of(connection)
    counters.read_backup(site.directory / "second", header.database_bytes)
    assert counters.kept["later" if connection.vendor == "sqlite" else "public.later_id_seq"] == 1


@pytest.mark.parametrize("replicated", ["sqlite"], indirect=True)  # a sequence of PostgreSQL keeps its name
def test_a_table_reuses_no_key_under_its_old_name(site):
    release(create("earlier"))
    site.insert(2)
    backup = site.back_up()
    release("ALTER TABLE earlier RENAME TO later", *["INSERT INTO later DEFAULT VALUES"] * 3)
    site.restore(backup, *REPLACE)
    site.last_key()
    assert first_key_after(table="earlier") == 4


def test_a_damaged_later_file_gives_a_warning_but_does_not_prevent_the_restore(site):
    site.insert(2)
    overwrite(site.store, site.archive(), b"damaged")
    site.lose_database()
    result = json.loads(site.restore(*FROM_STORAGE, "--to-index", site.first_index, "--json"))
    assert result["warnings"][0].startswith("Some used keys may be unknown")
    assert site.last_key() == 1


def test_without_a_database_or_an_archive_the_warning_precedes_the_confirmation(site, other_database, monkeypatch):
    site.lose_database()
    monkeypatch.setattr("builtins.input", lambda question: "no")
    output = io.StringIO()
    with pytest.raises(CommandError, match="Cancelled"):
        call_command("raft", "restore", site.first_backup, "--replace", stdout=output)
    assert WARNING in output.getvalue()
    assert f"If a row of DATABASES[{other_database!r}] holds such a key" in output.getvalue()
