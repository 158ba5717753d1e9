"""A copy of the cluster adds a second history, whereas two leaders of one cluster do not."""

import io
import json

import pytest
from django.core.management import CommandError, call_command

from raftlog.contrib.backups.errors import BackupError
from raftlog.contrib.backups.histories import choose_history, find_histories, history_as_data
from raftlog.contrib.backups.plan import Goal, plan_restore
from tests.contrib.backups.fakes import (
    CLUSTER_ID,
    FakeNode,
    batch,
    history_of,
    position,
    ranges,
    store_backup,
    store_piece,
)


def run_beside_a_copy(shop, store, last_of_copy):
    """Both have entries 1-5. Production then writes up to entry 10."""
    production, copy = FakeNode(shop), FakeNode(shop)
    store_backup(store, 3)
    production.schedule.archive(store.storage)
    production.commit(10)
    copy.commit(last_of_copy, delay=1)
    for node in (copy, production, copy):
        node.schedule.archive(store.storage)
    return production


@pytest.mark.parametrize("last_of_copy", [8, 10, 12])
@pytest.mark.parametrize("has_marker", [True, False])
def test_a_copy_is_reported_and_never_mixed(shop, store, last_of_copy, has_marker):
    run_beside_a_copy(shop, store, last_of_copy)
    [marker] = store.listing().conflicts
    if not has_marker:
        store.delete_marker(marker)
    with pytest.raises(BackupError, match="several histories"):
        history_of(store)
    histories = find_histories(store, store.listing())
    chosen = [choose_history(histories, history_as_data(each, histories)["history"]) for each in histories]
    restored = [list(plan_restore(history, Goal(), None).entries(None)) for history in chosen]
    assert len(restored) == 2
    assert [batch(4, 5), batch(6, 10)] in restored
    assert [batch(4, 5), batch(6, last_of_copy, delay=1)] in restored


def test_a_copy_that_only_makes_backups_is_found_by_the_log(shop, store):
    store_backup(store, 3)
    store_backup(store, 9, delay=1)
    assert store.compare_with_log(FakeNode(shop).committed_log.contains).conflicts
    with pytest.raises(BackupError, match="several histories"):
        history_of(store)


def test_pieces_that_do_not_follow_the_backup_are_another_history(store):
    store_backup(store, 5, delay=1)
    store_piece(store, 6, 10)
    with pytest.raises(BackupError, match="several histories"):
        history_of(store)


def test_a_deposed_leader_that_archives_the_same_entries_is_no_conflict(shop, store):
    old, new = FakeNode(shop, 7), FakeNode(shop, 9)
    old.has_majority = False
    for node in (new, old, new):
        node.schedule.archive(store.storage)
    assert not store.listing().conflicts
    assert ranges(history_of(store).pieces) == [(1, 7), (1, 9)]
    assert ranges(store.listing().heads) == [(1, 9)]


def test_an_idle_cluster_is_not_taken_for_the_beginning_of_its_copy(shop, store):
    production, copy = FakeNode(shop), FakeNode(shop)
    copy.commit(8, delay=1)
    for node in (production, copy, production):
        node.schedule.archive(store.storage)
    with pytest.raises(BackupError, match="several histories"):
        history_of(store)
    production.commit(*production.no_ops)
    production.schedule.archive(store.storage)
    assert [history.last.index for history in find_histories(store, store.listing())] == [8, 6]


@pytest.fixture
def backup(monkeypatch):
    """Runs `raft backup` on a host of production."""
    monkeypatch.setattr("raftlog.contrib.backups.subcommands.backup.own_cluster_id", lambda settings: CLUSTER_ID)
    monkeypatch.setattr(
        "raftlog.contrib.backups.subcommands.backup.is_in_log_here", lambda _, last: last == position(last.index)
    )

    def backup(*arguments):
        output = io.StringIO()
        call_command("raft", "backup", "--storage", "backups", "--json", *arguments, stdout=output)
        return json.loads(output.getvalue())

    return backup


def test_a_conflict_remains_while_a_backup_may_be_the_copys(store, backup):
    own = [store_backup(store, index) for index in (3, 4)]
    others = [store_backup(store, index, delay=1) for index in (8, 9)]
    store.record_conflict()
    options = ["--cluster-id", CLUSTER_ID, "--noinput"]
    with pytest.raises(CommandError, match="the history of this host"):
        backup(*options, "--delete-history", own[0].id)
    for other in others:
        assert backup(*options, "--delete-history", other.id) == {"deleted": [other.name], "is_resolved": False}
    backup(*options, "--clear-conflict")
    assert history_of(store).snapshots == own


def test_deleting_the_history_of_a_copy_keeps_the_shared_files_and_ends_the_conflict(shop, store, backup):
    production = run_beside_a_copy(shop, store, 12)
    [of_copy] = [each["history"] for each in backup("--list")["histories"] if each["last_index"] == 12]
    delete = ["--cluster-id", CLUSTER_ID, "--delete-history", of_copy]
    with pytest.raises(CommandError, match="--noinput"):
        backup(*delete)
    assert len(backup(*delete, "--noinput")["deleted"]) == 1
    with pytest.raises(CommandError, match="has no history"):
        backup(*delete, "--noinput")
    production.schedule.archive(store.storage)
    assert not store.listing().conflicts
    assert history_of(store).archived_until(position(3)) == position(10)
