"""With several clusters in a storage, a restore requires a choice."""

from zlib import crc32

import pytest

from raftlog.apply.metadata.former_clusters import Origin
from raftlog.contrib.backups.archive import MAGIC
from raftlog.contrib.backups.choose_store import cluster_to_restore
from raftlog.contrib.backups.errors import BackupError
from raftlog.contrib.backups.names import completion_marker
from raftlog.contrib.backups.plan import Goal, plan_restore
from raftlog.contrib.backups.store import BackupStore
from raftlog.raft.log.storage import open_storage
from tests.contrib.backups.fakes import CLUSTER_ID, SECOND, history_of, overwrite, store_backup, store_piece


@pytest.fixture
def chosen(shop, store):
    """The first cluster has a backup of entry 5, and entries up to 20."""
    store.record_origin(Origin.empty(CLUSTER_ID))
    store_backup(store, 5)
    store_piece(store, 6, 20)

    def chosen(cluster_id="", **goal):
        return cluster_to_restore(shop, store.storage, cluster_id, Goal(**goal))[0].store.cluster_id

    return chosen


@pytest.fixture
def restored(store):
    """At second 111, the first cluster was restored to entry 10. The new one has archived up to entry 15."""
    new = BackupStore(store.storage, "shop", "restored")
    new.record_origin(Origin(11, 111 * SECOND, CLUSTER_ID))
    store_piece(new, 6, 10)
    store_piece(new, 11, 15, delay=100 * SECOND)
    return new


def test_several_clusters_require_a_choice(shop, store, chosen):
    open_storage(shop.data_dir, node_id="a", cluster_id="empty", new_incarnation="1" * 32).close()
    assert chosen() == CLUSTER_ID
    empty = BackupStore(store.storage, "shop", "empty")
    empty.record_origin(Origin.empty("empty"))
    backup = store_backup(empty, 2, delay=100 * SECOND)
    for goal in ({}, {"time": 8 * SECOND}, {"index": 8}, {"backup": backup.name}):
        with pytest.raises(BackupError, match=r"several clusters .* --cluster-id") as raised:
            chosen(**goal)
    assert str(raised.value).splitlines()[1] == (
        f"  {CLUSTER_ID}: founded empty; backups since 1970-01-01T00:00:05+00:00, the newest of 4 bytes; up to entry "
        "20 at 1970-01-01T00:00:20.000000+00:00"
    )
    assert (chosen(CLUSTER_ID), chosen("empty")) == (CLUSTER_ID, "empty")


def test_related_clusters_require_a_choice_too(chosen, restored):
    with pytest.raises(BackupError, match=f"(?s)--cluster-id.*{CLUSTER_ID}: founded empty.*restored: descends"):
        chosen()
    with pytest.raises(BackupError, match="no backup of cluster other"):
        chosen("other")


def test_a_time_before_the_named_cluster_was_founded_is_refused(chosen, restored):
    assert (chosen("restored", time=112 * SECOND), chosen(CLUSTER_ID, time=18 * SECOND)) == ("restored", CLUSTER_ID)
    with pytest.raises(BackupError, match=f"(?s)founded after the requested time.*{CLUSTER_ID}"):
        chosen("restored", time=18 * SECOND)


def test_a_cluster_without_a_backup_is_restored_from_that_of_its_ancestor(shop, store, chosen, restored):
    cluster, earlier = cluster_to_restore(shop, store.storage, "restored", Goal())
    plan = plan_restore(history_of(cluster.store), Goal(), None, earlier)
    assert plan.store.cluster_id == CLUSTER_ID
    times = [run.log_time // SECOND for batch in plan.entries(None) for run in batch.runs]
    assert times == [*range(6, 11), *range(111, 116)]


def test_a_cluster_counts_once_a_piece_has_arrived_whole_even_without_its_marker(store, chosen):
    new = BackupStore(store.storage, "shop", "restored")
    new.record_origin(Origin(11, 111 * SECOND, CLUSTER_ID))
    piece = store_piece(new, 6, 10)
    new.delete_marker(completion_marker(piece))
    assert chosen("restored") == "restored"
    with pytest.raises(BackupError, match=r"(?s)several clusters.*restored: descends .* up to entry 10"):
        chosen()
    overwrite(new, piece, store.storage.read(new.path_of(piece))[:50])
    assert chosen() == CLUSTER_ID


def test_another_clusters_piece_in_an_unknown_format_prevents_no_restore(store, chosen):
    newer = BackupStore(store.storage, "shop", "newer")
    piece = store_piece(newer, 1, 10)
    newer.delete_marker(completion_marker(piece))
    content = bytes(100)
    overwrite(newer, piece, MAGIC + crc32(content).to_bytes(4, "little") + content)
    assert (chosen(CLUSTER_ID), chosen("newer")) == (CLUSTER_ID, "newer")


def test_the_origin_names_the_oldest_ancestor():
    adopted = (1, 7, "")
    assert Origin.from_rows("a", []).is_empty
    assert Origin.from_rows("a", [adopted]) == Origin(1, 7, "a")
    assert Origin.from_rows("c", [(30, 9, "b"), adopted, (20, 8, "a")]) == Origin(30, 9, "a")


def test_a_recovered_cluster_continues_a_backup_from_the_middle_of_its_archive(store, chosen, restored):
    store_piece(restored, 1, 5)
    plan = plan_restore(history_of(restored), Goal(), None, [store])
    assert (plan.snapshot.last.index, sum(map(len, plan.entries(None)))) == (5, 10)
