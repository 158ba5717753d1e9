"""Random histories: messages lost, doubled and reordered, partitions, slow disks, crashes.

A failing seed replays with `pytest "tests/raft/consensus/test_random.py::test_…[seed]"`.
"""

import pytest

from raftlog.raft.consensus.events import SnapshotNeeded, SnapshotOffered, SnapshotRestored
from tests.marks import exhaustive
from tests.raft.consensus.chaos import Damaged, GoneBack, Moving, Shrinking, check_recovery, run_chaos
from tests.seeds import FIRST_SEED


def seeds(first: int, count: int):
    """This many seeds. The first tier tries one of them, and the second tier another."""
    one, another, *others = range(FIRST_SEED + first, FIRST_SEED + first + count)
    return pytest.mark.parametrize("seed", [one, pytest.param(another, marks=pytest.mark.seeds), *exhaustive(*others)])


@seeds(0, 24)
def test_members_that_change_keep_every_promise_and_recover(seed):
    """At the end a change that is under way is completed or given up. Another change brings all members back."""
    cluster = Moving("a", "b", "c", "d", seed=seed)
    cluster.form()
    for _ in range(3000):
        cluster.step()
    for _ in range(20):
        cluster.recover()
        if cluster.leader.configuration.all_voters == set("abcd") and not cluster.leader.configuration.is_joint:
            break
        cluster.change_to(list("abcd"), [])
    check_recovery(cluster)
    assert cluster.leader.configuration.voters == tuple("abcd")
    assert cluster.leader.configuration.goal_voters == ()


@seeds(0, 12)
def test_logs_that_are_compacted_keep_every_promise_and_recover(seed):
    """In the end every server has everything, if need be by a snapshot. That includes servers that lost their
    database."""
    cluster = Shrinking("a", "b", "c", "d", seed=seed)
    cluster.form()
    for _ in range(2500):
        cluster.step()
    for _ in range(20):
        cluster.recover()
        if cluster.leader.configuration.all_voters == set("abcd") and not cluster.leader.configuration.is_joint:
            break
        cluster.change_to(list("abcd"), [])
    check_recovery(cluster)
    assert {raft.last_applied for raft in cluster.rafts.values()} == {cluster.leader.last_applied}
    assert all(raft.wanted_snapshot is None for raft in cluster.rafts.values())


@pytest.mark.long("variants")
@pytest.mark.seeds
def test_compacted_histories_contain_the_rare_events():
    clusters = []
    for seed in range(7, 21):
        cluster = Shrinking("a", "b", "c", seed=seed)
        cluster.form()
        for _ in range(2500):
            cluster.step()
        clusters.append(cluster)
    assert sum(cluster.restored for cluster in clusters) > 5
    events = [event for cluster in clusters for of_one_server in cluster.events.values() for event in of_one_server]
    restored = [event for event in events if isinstance(event, SnapshotRestored)]
    assert {SnapshotOffered, SnapshotNeeded} <= {type(event) for event in events}
    assert {event.kept_log for event in restored} == {True, False}


@seeds(0, 12)
def test_three_servers_keep_every_promise_and_recover(seed):
    check_recovery(run_chaos("a", "b", "c", seed=seed, steps=2000))


@seeds(100, 6)
def test_five_servers_keep_every_promise_and_recover(seed):
    check_recovery(run_chaos("a", "b", "c", "d", "e", seed=seed, steps=1200))


@seeds(200, 9)
def test_damaged_disks_of_a_minority_lose_nothing_that_was_committed(seed):
    cluster = Damaged(*"abcde"[: 3 + 2 * (seed % 2)], seed=seed)
    cluster.form()
    for _ in range(2000):
        cluster.step()
    check_recovery(cluster)
    assert not any(disk.hard_state.recovery_id for disk in cluster.disks.values())


@seeds(300, 9)
def test_disks_of_a_minority_that_went_back_lose_nothing_that_was_committed(seed):
    cluster = GoneBack(*"abcde"[: 3 + 2 * (seed % 2)], seed=seed)
    cluster.form()
    while cluster.went_back < 3:
        cluster.step()
    cluster.recover(rounds=400)
    check_recovery(cluster)
    assert not any(disk.hard_state.recovery_id for disk in cluster.disks.values())


@pytest.mark.long("variants")
@pytest.mark.seeds
def test_random_histories_contain_the_rare_events():
    """Commits, elections, truncations and confirmed reads happen. Else the tests above would prove little."""
    clusters = [run_chaos("a", "b", "c", seed=seed, steps=2500) for seed in range(12)]
    kinds = {type(event).__name__ for cluster in clusters for events in cluster.events.values() for event in events}
    expected = {"BecameLeader", "SteppedDown", "LogTruncated", "VoteGranted", "TransferStarted", "ElectionLost"}
    assert expected <= kinds
    assert sum(len(cluster.history.committed_terms) for cluster in clusters) > 50
    assert sum(cluster.confirmed_reads for cluster in clusters) > 20
