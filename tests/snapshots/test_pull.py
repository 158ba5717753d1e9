"""A node that needs removed entries gets a snapshot, also after lost connections and restarts."""

import contextlib
import re
import threading

import pytest

from raftlog.exceptions.proposals import NodeUnavailable, NotLeader
from raftlog.exceptions.transport import TransportError
from raftlog.snapshots import pull as pulling
from raftlog.snapshots import serve as serving
from raftlog.snapshots.download import CHUNK_TIME
from raftlog.snapshots.file import read_header
from raftlog.snapshots.incoming import About, Incoming
from raftlog.snapshots.requests import OpenSnapshot, ReadSnapshot
from tests.snapshots.cluster import SnapshotCluster

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def small_and_fast(monkeypatch):
    monkeypatch.setattr(serving, "CHUNK_BYTES", 500)
    monkeypatch.setattr(pulling, "PAUSE", 0.05)
    monkeypatch.setattr(pulling, "POLL", 0.01)
    monkeypatch.setattr(pulling, "REPORT", 0.0)


@pytest.fixture
def cluster(tmp_path):
    with SnapshotCluster(3, tmp_path) as made:
        made.write(200)
        made.wait_equal()
        yield made


def lose_database(cluster, node_id):
    """Lose a node's database. Its log has been compacted, so that it cannot rebuild the database."""
    cluster.compact(node_id)
    cluster.machines[node_id].is_lost = True


def wait_healed(cluster, node_id):
    cluster.wait(lambda: cluster.machines[node_id].installed, "a snapshot is installed")
    cluster.wait_equal()


def hold(cluster, node_id, after):
    """Let `node_id` get so many chunks of a snapshot, then wait. Returns two events: it waits, and it may continue."""
    waits, resume = threading.Event(), threading.Event()
    seen = []

    def before(asker, peer, request):
        if asker == node_id and isinstance(request, ReadSnapshot):
            seen.append(peer)
            if len(seen) > after and not resume.is_set():
                waits.set()
                assert resume.wait(60)

    cluster.before_request = before
    return waits, resume


def change_leader(cluster, follower):
    leader = cluster.leader()
    other = next(node_id for node_id in cluster.servers if node_id not in (leader, follower))

    def other_leads():
        if cluster.leaders() == [leader]:
            with contextlib.suppress(NotLeader, ValueError):
                cluster.servers[leader].state.call_locked(lambda raft, now: raft.transfer_leadership(other, now))
        return cluster.leaders() == [other]

    cluster.wait(other_leads, "another one leads")
    return other


def stop_while_held(cluster, follower, resume):
    stopping = threading.Thread(target=cluster.stop, args=[follower])
    stopping.start()
    cluster.wait(lambda: cluster.pullers[follower]._stopping.is_set(), "it is told to stop")
    resume.set()
    stopping.join(60)


def offsets(cluster, node_id):
    return [offset for asker, _, offset in cluster.chunks if asker == node_id]


def test_a_database_that_is_behind_the_log_becomes_a_snapshot(cluster):
    follower = cluster.followers()[0]
    lose_database(cluster, follower)
    cluster.write(5)
    wait_healed(cluster, follower)
    cluster.wait(lambda: not list((cluster.directory / follower / "incoming").iterdir()), "the file is removed")
    cluster.wait(lambda: cluster.pullers[follower].status() is None, "nothing is pulled any more")


def test_a_database_that_somebody_else_has_written_is_not_replaced(cluster):
    """No other copy of the rows may exist (rule: unreplicated rows)."""
    follower = cluster.followers()[0]
    cluster.stop(follower)
    cluster.write(200)
    for node_id in cluster.servers:
        cluster.compact(node_id)
    cluster.edits[follower] = "300 rows"
    cluster.start(follower)
    cluster.wait(lambda: "300 rows" in cluster.pullers[follower].describe(), "it says why")
    assert not cluster.machines[follower].installed


def test_a_database_that_somebody_writes_during_the_pull_is_not_replaced(cluster):
    """A pull may take hours (rule: unreplicated rows)."""
    follower = cluster.followers()[0]
    cluster.stop(follower)
    cluster.write(200)
    cluster.wait_equal()
    cluster.compact(*cluster.servers)

    def before(asker, peer, request):
        if isinstance(request, ReadSnapshot):
            cluster.edits[follower] = "300 rows"

    cluster.before_request = before
    cluster.start(follower)
    machine, puller = cluster.machines[follower], cluster.pullers[follower]
    cluster.wait(lambda: machine.installed or "300 rows" in puller.describe(), "the pull has ended")
    assert not machine.installed


def test_a_leader_that_lost_its_database_gives_leadership_up_and_heals(cluster):
    leader = cluster.leader()
    lose_database(cluster, leader)
    cluster.write(5)
    wait_healed(cluster, leader)


def test_a_follower_that_was_away_beyond_the_kept_tail_gets_a_snapshot_and_then_entries(cluster):
    follower = cluster.followers()[0]
    cluster.stop(follower)
    cluster.write(50)
    cluster.wait_equal()
    cluster.compact(*cluster.servers)
    cluster.start(follower)
    cluster.write(5)
    cluster.wait_equal()
    assert len(cluster.machines[follower].installed) == 1


def test_an_installed_snapshot_is_not_pulled_again_before_raft_knows_of_it(cluster):
    follower = cluster.followers()[0]
    machine = cluster.machines[follower]
    asked_again = threading.Event()

    def before(asker, peer, request):
        if isinstance(request, OpenSnapshot) and machine.installed:
            asked_again.set()

    def slow_outcomes(keys):
        asked_again.wait(0.5)
        return []

    cluster.before_request = before
    machine.outcomes = slow_outcomes  # called between the installation and the report to Raft
    lose_database(cluster, follower)
    cluster.write(5)
    wait_healed(cluster, follower)
    cluster.wait(lambda: not cluster.pullers[follower].status(), "the pull has ended")
    assert not asked_again.is_set()


def test_a_chunk_is_never_so_large_that_the_rate_limit_makes_a_long_pause(cluster):
    """The first chunk arrives at full speed. After 30 seconds without progress, a leader gives up on a new member."""
    follower, sizes = cluster.followers()[0], []
    cluster.pullers[follower]._bytes_per_second = 5000
    cluster.before_request = lambda asker, peer, request: sizes.append(getattr(request, "bytes", 0))
    lose_database(cluster, follower)
    cluster.write(5)
    wait_healed(cluster, follower)
    assert 0 < max(sizes) <= 5000 * CHUNK_TIME


def test_received_bytes_survive_a_lost_connection(cluster):
    follower = cluster.followers()[0]
    failures = []

    def before(asker, peer, request):
        if isinstance(request, ReadSnapshot) and request.offset >= 2000 and len(failures) < 2:
            failures.append(request.offset)
            raise NodeUnavailable("the connection was lost")

    cluster.before_request = before
    lose_database(cluster, follower)
    wait_healed(cluster, follower)
    assert failures == [2000, 2000]
    found = offsets(cluster, follower)
    assert found == sorted(set(found))


def test_received_bytes_survive_a_restart(cluster):
    follower = cluster.followers()[0]
    waits, resume = hold(cluster, follower, after=5)
    lose_database(cluster, follower)
    assert waits.wait(60)
    stop_while_held(cluster, follower, resume)
    received = len(offsets(cluster, follower))
    cluster.start(follower)
    wait_healed(cluster, follower)
    found = offsets(cluster, follower)
    assert received >= 5
    assert found == sorted(set(found))


def test_the_status_has_the_progress_of_a_pull(cluster):
    follower = cluster.followers()[0]
    waits, resume = hold(cluster, follower, after=5)
    lose_database(cluster, follower)
    assert waits.wait(60)
    status = cluster.pullers[follower].status()
    assert (status.step, status.bytes) == ("pulling a snapshot from", 2500)
    assert status.percent == round(100 * 2500 / status.total, 1)
    words = cluster.pullers[follower].describe()
    assert words.startswith(f"pulling a snapshot from {status.source}, at entry {status.index}: ")
    assert "% of 0.0 MB" in words
    resume.set()
    wait_healed(cluster, follower)
    cluster.wait(lambda: not cluster.pullers[follower].describe(), "nothing is pulled any more")


def test_a_change_of_leader_does_not_stop_a_pull(cluster):
    follower = cluster.followers()[0]
    waits, resume = hold(cluster, follower, after=5)
    lose_database(cluster, follower)
    assert waits.wait(60)
    change_leader(cluster, follower)
    resume.set()
    cluster.write(5)
    wait_healed(cluster, follower)
    assert len(cluster.machines[follower].installed) == 1
    found = offsets(cluster, follower)
    assert found == sorted(set(found))


@pytest.mark.parametrize("restarts", [False, True])
def test_a_pull_is_finished_although_a_new_leader_offers_a_newer_snapshot(cluster, restarts):
    follower = cluster.followers()[0]
    cluster.stop(follower)
    cluster.write(50)
    cluster.wait_equal()
    cluster.compact(*cluster.servers)
    waits, resume = hold(cluster, follower, after=5)
    cluster.start(follower)
    assert waits.wait(60)
    index = cluster.pullers[follower].status().index
    cluster.write(5)
    others = cluster.servers.keys() - {follower}
    cluster.wait(lambda: all(cluster.raft(each).last_applied > index for each in others), "the others are ahead")
    if restarts:
        stop_while_held(cluster, follower, resume)
    leader = change_leader(cluster, follower)
    if restarts:
        cluster.start(follower)
    else:
        cluster.wait(lambda: cluster.raft(follower).wanted_snapshot.peer == leader, "the new offer has arrived")
        resume.set()
    wait_healed(cluster, follower)
    assert cluster.machines[follower].installed == [index]
    assert offsets(cluster, follower).count(0) == 1


def test_a_puller_asks_another_peer_if_the_first_is_gone(cluster):
    follower = cluster.followers()[0]
    asked = []

    def before(asker, peer, request):
        asked.append(peer)
        if isinstance(request, ReadSnapshot) and peer == asked[0] and request.offset >= 2000:
            raise TransportError(f"{peer} is gone")

    cluster.before_request = before
    lose_database(cluster, follower)
    wait_healed(cluster, follower)
    assert len(set(asked)) == 2
    cluster.wait(lambda: cluster.pullers[follower].status() is None, "it is told everywhere")
    counts = cluster.tallies[follower].as_data()
    made = cluster.tallies[asked[-1]].as_data()["make"]
    assert made["done"] == 1
    assert made["seconds"] > 0
    assert (counts["pull"]["done"], counts["pull"]["failed"]) == (1, 1)
    assert counts["pull"]["bytes"] == sum(min(500, made["bytes"] - offset) for offset in offsets(cluster, follower))
    assert (counts["install"]["done"], counts["install"]["bytes"]) == (1, made["bytes"])


def test_a_snapshot_that_cannot_be_installed_is_counted_as_failed(cluster):
    follower = cluster.followers()[0]
    machine = cluster.machines[follower]
    install, failures = machine.install, ["no room", "no room"]

    def fails_at_first(path, on_progress):
        if failures:
            raise OSError(failures.pop())
        return install(path, on_progress=on_progress)

    machine.install = fails_at_first
    lose_database(cluster, follower)
    wait_healed(cluster, follower)
    counts = cluster.tallies[follower].as_data()["install"]
    assert (counts["done"], counts["failed"]) == (1, 2)


def test_a_database_that_is_deleted_while_a_snapshot_is_installed_gets_the_snapshot_again(cluster):
    follower = cluster.followers()[0]
    machine = cluster.machines[follower]
    install = machine.install

    def install_into_deleted_database(path, on_progress):
        machine.install = install
        header = install(path, on_progress=on_progress)
        machine.reopen()  # the state machine opens the database by its path, and finds an empty one
        return header

    machine.install = install_into_deleted_database
    lose_database(cluster, follower)
    cluster.wait(lambda: len(machine.installed) == 2, "the snapshot is installed again")
    cluster.write(3)
    cluster.wait_equal()
    counts = cluster.tallies[follower].as_data()["install"]
    assert (counts["done"], counts["failed"]) == (1, 1)


def test_a_peer_makes_another_snapshot_if_the_first_was_removed(cluster):
    follower = cluster.followers()[0]
    gone = []

    def before(asker, peer, request):
        server = cluster.snapshot_servers[peer]
        if isinstance(request, ReadSnapshot) and request.offset >= 2000 and not gone:
            with server._lock:
                for snapshot in list(server._snapshots.values()):
                    gone.append(snapshot.id)
                    server._remove_file(server._snapshots.pop(snapshot.id))

    cluster.before_request = before
    lose_database(cluster, follower)
    wait_healed(cluster, follower)
    assert gone
    assert cluster.machines[follower].installed


def test_damage_on_the_way_is_found_and_the_snapshot_pulled_again(cluster):
    follower = cluster.followers()[0]
    damaged = []

    def before(asker, peer, request):
        part = cluster.directory / follower / "incoming" / "part"
        if isinstance(request, ReadSnapshot) and request.offset >= 2000 and not damaged:
            content = bytearray(part.read_bytes())
            content[700] ^= 1
            part.write_bytes(content)
            damaged.append(True)

    cluster.before_request = before
    lose_database(cluster, follower)
    wait_healed(cluster, follower)
    assert damaged
    assert offsets(cluster, follower).count(0) == 2


def test_a_snapshot_that_was_whole_before_a_restart_is_installed_without_asking_anybody(cluster):
    follower = cluster.followers()[0]
    machine = cluster.machines[follower]
    installing, dies = threading.Event(), threading.Event()
    install = machine.install

    def interrupted(path, on_progress):
        installing.set()
        assert dies.wait(60)
        raise OSError("the process has ended")

    machine.install = interrupted
    lose_database(cluster, follower)
    assert installing.wait(60)
    stopping = threading.Thread(target=cluster.stop, args=[follower])
    stopping.start()
    cluster.wait(lambda: cluster.pullers[follower]._stopping.is_set(), "it is told to stop")
    dies.set()
    stopping.join(60)
    assert (cluster.directory / follower / "incoming" / "snapshot").exists()
    machine.install = install
    del cluster.chunks[:]
    cluster.start(follower)
    wait_healed(cluster, follower)
    assert machine.installed
    assert offsets(cluster, follower) == []


def test_two_pullers_share_one_snapshot(cluster):
    cluster.write(20)
    cluster.wait_equal()
    leader, followers = cluster.leader(), cluster.followers()
    made = []
    make_snapshot = cluster.machines[leader].make_snapshot
    for node_id in followers:
        cluster.stop(node_id)
        cluster.machines[node_id].reopen()
        cluster.log_stores[node_id].compact_to(cluster.servers[leader].state.raft.base_at(200))
    cluster.snapshot_servers[leader]._make_snapshot = lambda *args, **words: (
        made.append(1),
        make_snapshot(*args, **words),
    )[1]
    for node_id in followers:
        cluster.start(node_id)
    cluster.wait_equal()
    assert made == [1]


def test_a_puller_asks_another_peer_if_the_file_of_the_first_is_damaged(cluster):
    """The first peer would serve the same file for as long as somebody reads it."""
    follower = cluster.followers()[0]
    begun = []

    def before(asker, peer, request):
        if isinstance(request, ReadSnapshot) and request.offset == 0:
            if not begun:
                [snapshot] = cluster.snapshot_servers[peer]._snapshots.values()
                snapshot.path.write_bytes(b"?" + snapshot.path.read_bytes()[1:])
            begun.append(peer)

    cluster.before_request = before
    lose_database(cluster, follower)
    cluster.wait(lambda: len(begun) > 1, "a second pull begins")
    assert begun[1] != begun[0]
    wait_healed(cluster, follower)


def behind_the_log(cluster):
    """Return a stopped follower that needs a snapshot."""
    follower = cluster.followers()[0]
    cluster.stop(follower)
    cluster.write(20)
    cluster.wait_equal()
    cluster.compact(*cluster.servers)
    return follower


def test_a_step_of_making_that_counts_no_bytes_is_progress_for_a_time_that_grows_with_the_size(cluster, monkeypatch):
    follower, leader, resume = behind_the_log(cluster), cluster.leader(), threading.Event()
    make = cluster.snapshot_servers[leader]._make_snapshot
    total = [1 << 40]

    def make_slowly(path, describe, on_progress):
        while not resume.wait(0.01):
            on_progress(total[0] // 2, total[0])
        return make(path, describe, on_progress)

    monkeypatch.setattr(cluster.snapshot_servers[leader], "_make_snapshot", make_slowly)
    cluster.start(follower)
    progress = cluster.raft(leader).progress[follower]
    cluster.wait(
        lambda: progress.transfer == (progress.snapshot_index, 1 << 39, 1 << 40, True),
        "the leader hears that it is busy",
    )
    total[0] = 2
    cluster.wait(
        lambda: progress.transfer == (progress.snapshot_index, 1, 2, False), "a small snapshot counts as stuck"
    )
    resume.set()
    wait_healed(cluster, follower)
    cluster.wait(lambda: not cluster.raft(follower).transfer.is_busy, "it is no longer busy")


def test_a_snapshot_is_not_pulled_without_the_space_to_install_it(cluster):
    follower = cluster.followers()[0]
    puller = cluster.pullers[follower]
    puller._space_to_install = lambda size: [(cluster.directory, 1 << 60)]
    lose_database(cluster, follower)
    cluster.write(5)
    cluster.wait(lambda: "needs about 1,152,921,504," in puller.describe(), "it says what it needs")
    assert not cluster.chunks
    puller._space_to_install = lambda size: []
    wait_healed(cluster, follower)


def test_the_part_of_a_snapshot_that_is_no_longer_needed_is_removed(cluster, monkeypatch):
    monkeypatch.setattr(pulling, "KEEP", 0.0)
    follower = cluster.followers()[0]
    cluster.stop(follower)
    incoming = Incoming(cluster.directory / follower / "incoming")
    incoming.begin(About("left", 5, 100))
    incoming.append(b"rows")
    cluster.start(follower)
    cluster.wait(lambda: not incoming.received, "the part is removed")


def test_a_waiting_node_logs_its_progress(cluster, monkeypatch, caplog):
    monkeypatch.setattr(pulling, "LOG_INTERVAL", 0.0)
    caplog.set_level("WARNING", "raftlog.snapshots")  # Python's default
    follower = next(node_id for node_id in cluster.servers if node_id != cluster.leader())
    lose_database(cluster, follower)
    wait_healed(cluster, follower)
    assert len(set(re.findall(r"pulling a snapshot from .*: (\d+) % of", caplog.text))) > 1


def test_a_step_without_a_size_is_logged_without_a_percentage(cluster, monkeypatch, caplog):
    """An installation by rename copies no bytes, but may take long to rebuild indexes."""
    monkeypatch.setattr(pulling, "LOG_INTERVAL", 0.0)
    follower = cluster.followers()[0]
    statuses = []

    def slow_read_header(path):
        cluster.wait(lambda: re.search(r"installing the snapshot of \w+, at entry \d+\n", caplog.text), "it is logged")
        statuses.append(cluster.pullers[follower].status())
        return read_header(path)

    monkeypatch.setattr("tests.snapshots.cluster.read_header", slow_read_header)
    lose_database(cluster, follower)
    wait_healed(cluster, follower)
    assert [(status.step, status.percent) for status in statuses] == [("installing the snapshot of", None)]
