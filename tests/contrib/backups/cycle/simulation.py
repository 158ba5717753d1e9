"""Draws the events in the life of a site from a seed. Each is printed, so that a failed test shows them."""

import random
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from django.conf import settings
from django.db import connection
from django.test import override_settings

from raftlog.contrib.backups.errors import BackupError
from raftlog.contrib.backups.storage import BackupStorage
from raftlog.raft.consensus.configuration import decode_configuration
from raftlog.raft.consensus.entries import CONFIGURATION
from raftlog.raft.consensus.log_base import NO_BASE, LogBase
from raftlog.raft.consensus.state import Role
from raftlog.raft.log.raft_log import load_raft_log
from tests.apply.log import START, configuration
from tests.contrib.backups.cycle.cluster import SimulatedCluster, SimulatedNode
from tests.contrib.backups.cycle.host import BACKUP_INTERVAL, Host
from tests.contrib.backups.cycle.oracle import Entry, Oracle, Timeline
from tests.contrib.backups.cycle.properties import RestoreChecker
from tests.contrib.backups.cycle.storage import FileServer, RemoteStorage

try:
    import pyrage
except ImportError:
    pyrage = None

SECOND = 1_000_000
GENERATIONS = 3  # each ends with a restore, from which the next one continues
STOP_TIMEOUT = 60.0


def simulate(seed: int, directory: Path) -> None:
    """Raises AssertionError if a property is violated."""
    with new_simulation(seed, directory) as simulation:
        simulation.run()


@contextmanager
def new_simulation(seed: int, directory: Path) -> Iterator[Simulation]:
    """The default database must have the warehouse's empty tables."""
    with tempfile.TemporaryDirectory(dir=directory) as hosts_directory:
        simulation = Simulation(seed, Path(hosts_directory))
        backend = f"{RemoteStorage.__module__}.{RemoteStorage.__name__}"
        storage = {"BACKEND": backend, "OPTIONS": {"connect": lambda: simulation.server}}
        file_ids = random.Random(seed)  # they decide the order of files with the same entries
        secrets = SimpleNamespace(token_hex=lambda size: file_ids.randbytes(size).hex())
        with (
            override_settings(STORAGES=settings.STORAGES | {"backups": storage}),
            mock.patch("raftlog.utils.clock.wall_microseconds", simulation.read_clock),
            mock.patch("raftlog.contrib.backups.names.secrets", secrets),
        ):
            simulation.found_first_cluster()
            yield simulation


class Simulation:
    def __init__(self, seed: int, directory: Path) -> None:
        self.random = random.Random(seed)
        self.now = START
        self.server = FileServer(lists_full_names=seed % 3 == 1)
        self.oracle = Oracle(self.server.files)
        self.clusters: list[SimulatedCluster] = []  # production, and possibly a copy
        self._directory = directory
        self._keys = [str(pyrage.x25519.Identity.generate())] if pyrage and seed % 4 == 2 else []
        self._may_copy = seed % 2 == 1
        self._outage_ends_at = 0
        self._restore_host = self.new_host()

    def found_first_cluster(self) -> None:
        first = Entry(1, 1, self.now, configuration(), {})
        self._found_cluster([first], connection.settings_dict["NAME"], NO_BASE)

    def run(self) -> None:
        weights = {
            self.write: 8,
            self.archive: 7,
            self.back_up: 5,
            self.replicate: 3,
            self.compact: 3,
            self.fail_over: 2,
            self.idle: 1,
            self.kill: 1,
            self.restart_all: 1,
            self.begin_outage: 1,
            self.copy: 1,
            self.restore_elsewhere: 1,
        }
        for _ in range(GENERATIONS):
            for event in self.random.choices(list(weights), list(weights.values()), k=self.random.randint(5, 60)):
                cluster = self.random.choice(self.clusters)
                print(self._tick(), event.__name__, "in production" if cluster is self.clusters[0] else "in the copy")
                event(cluster)
            self.restore_and_continue()

    # Events

    def write(self, cluster: SimulatedCluster) -> None:
        for _ in range(self.random.randint(1, 3)):
            cluster.write(self.random.randint(1, 2))

    def idle(self, cluster: SimulatedCluster) -> None:
        self.now += self.random.randint(1, 10) * SECOND

    def begin_outage(self, cluster: SimulatedCluster) -> None:
        self._outage_ends_at = self.now + self.random.randint(1, 2 * BACKUP_INTERVAL) * SECOND

    def replicate(self, cluster: SimulatedCluster) -> None:
        node = self.random.choice(cluster.nodes)
        if node is not cluster.leader:
            cluster.replicate_to(node)

    def compact(self, cluster: SimulatedCluster) -> None:
        for node in cluster.nodes:
            node.compact(node.commit_index - self.random.choice([0, 0, 3, 20]))

    def fail_over(self, cluster: SimulatedCluster) -> None:
        if self.random.random() < 0.5:
            cluster.write_uncommitted()
        cluster.elect(self.random.choice(cluster.nodes))

    def kill(self, cluster: SimulatedCluster) -> None:
        self._kill(self.random.choice(cluster.nodes))

    def archive(self, cluster: SimulatedCluster) -> None:
        self._run_with_faults(self.random.choice([cluster.leader, *cluster.nodes]), "archive")

    def back_up(self, cluster: SimulatedCluster) -> None:
        self.now += BACKUP_INTERVAL * SECOND
        leaders = [node for node in cluster.nodes if node.role is Role.LEADER]
        self._run_with_faults(self.random.choice(leaders), "back_up_if_due")

    def restart_all(self, cluster: SimulatedCluster) -> None:
        self._stop_in_any_order(cluster)
        cluster.elect(self.random.choice(cluster.nodes))

    def copy(self, cluster: SimulatedCluster) -> None:
        """Start a disk image of the leader. Production holds an election too, so both write in the same term."""
        if not self._may_copy or len(self.clusters) > 1:
            return
        timeline = replace(cluster.timeline, entries=list(cluster.entries))
        copy = SimulatedCluster(timeline, cluster.configuration, self.random, self._tick)
        self._start(copy, 1, cluster.leader.host.database_path, cluster.leader.log_store.base)
        self.fail_over(cluster)

    def restore_elsewhere(self, cluster: SimulatedCluster) -> None:
        """Restore on a spare host while the site runs. The storage may fail in the middle."""
        is_reliable = self.random.random() < 0.6
        if not is_reliable:
            self.server.interrupt(self.server.go_down, self.random.randrange(20))
        checker = RestoreChecker(self.oracle, self._restore_host)
        checker.check(self._random_time(cluster.entries), is_storage_reliable=is_reliable)
        self.server.interrupt(None)
        self.server.is_down = False

    def restore_and_continue(self) -> None:
        """Stop or destroy all nodes, restore to several times, and start the cluster that was restored last."""
        print(self._tick(), "restore_and_continue")
        for cluster in self.clusters:
            if self.random.random() < 0.6:
                self._stop_in_any_order(cluster)
        if self.random.random() < 0.5:
            self._restore_host = self.new_host()
        entries = self.clusters[0].entries
        any_timeline = self.random.choice(self.oracle.timelines)
        times = [entries[-1].time - 1, self._random_time(entries[-20:]), self._random_time(any_timeline.entries)]
        if covered := [entry for entry in entries if self.oracle.covers(self.clusters[0].timeline, entry.time)]:
            own = [entry for entry in covered if entry.time >= self.clusters[0].timeline.founded_at]
            times.append((own or covered)[0].time)  # the first time to be lost if too much is pruned
        self.random.shuffle(times)
        checker = RestoreChecker(self.oracle, self._restore_host)
        for time in times:
            self._tick()
            checker.check(time)
        if checker.restored_log is None:  # there is no backup yet
            for cluster in self.clusters:
                cluster.elect(cluster.leader)
        else:
            self._continue_from(checker.restored_log)

    # Clusters

    def _continue_from(self, log) -> None:
        index = load_raft_log(log).configuration[0] - 1  # the new cluster's configuration follows the restored entries
        time = log.base.log_time if index == log.base.index else log.read(index, index, 1).log_time_at(index)
        entries = self.oracle.entries_up_to(index, time)
        for own in range(index + 1, log.last_index + 1):
            batch = log.read(own, own, 1)
            entries.append(Entry(own, batch.last_term, batch.runs[0].log_time, batch.payloads[0], entries[-1].rows))
        self._found_cluster(entries, self._restore_host.database_path, log.base)

    def _found_cluster(self, entries: list[Entry], database_path: str, base: LogBase) -> None:
        configurations = [entry.payload for entry in entries if entry.payload[0] == CONFIGURATION]
        members = decode_configuration(configurations[-1])
        timeline = Timeline(members.cluster_id, entries[-1].time, entries)
        self.clusters.clear()
        self._start(SimulatedCluster(timeline, members, self.random, self._tick), 3, database_path, base)

    def _start(self, cluster: SimulatedCluster, size: int, database_path: str, base: LogBase) -> None:
        print(f"  {cluster.timeline.cluster_id} starts with the entries {base.index + 1}-{len(cluster.entries)}")
        for _ in range(size):
            host = self.new_host()
            host.copy_database_from(database_path)
            cluster.add_node(host, base)
        cluster.elect(cluster.nodes[0])
        self.clusters.append(cluster)
        self.oracle.timelines.append(cluster.timeline)

    def _stop_in_any_order(self, cluster: SimulatedCluster) -> None:
        """The leader acknowledges writes for as long as it has a majority, and appends one more as it stops."""
        running = self.random.sample(cluster.nodes, len(cluster.nodes))
        is_storage_up = self.now >= self._outage_ends_at
        while running:
            if cluster.leader in running and len(running) > len(cluster.nodes) / 2:
                cluster.write(self.random.randint(0, 2))
            node = running.pop()
            if node is cluster.leader:
                cluster.write_uncommitted()
            node.stopping = True
            with self._acting_as(node):
                node.schedule.join(STOP_TIMEOUT)
            node.stopping = False
            node.restart()
        if is_storage_up:
            self.oracle.archived.update(entry for entry in cluster.entries if entry.time >= cluster.timeline.founded_at)

    def _kill(self, node: SimulatedNode) -> None:
        node.restart()
        if node is node.cluster.leader:
            self.fail_over(node.cluster)

    # Work on the storage

    def _run_with_faults(self, node: SimulatedNode, method: str) -> None:
        fault = self.random.choice(["none", "none", "none", "cut upload", "disconnect", "pause"])
        print(f"  fault: {fault}")
        self.server.arriving_fraction = self.random.choice([0.0, 1.0, self.random.random(), self.random.random()])
        steps = self.random.randrange(10 if method == "archive" else 30)
        if fault == "cut upload":
            self.server.interrupt(self.server.go_down, self.random.choice([0, 0, 1]), only_uploads=True)
        elif fault == "disconnect":
            self.server.interrupt(self.server.go_down, steps)
        elif fault == "pause":
            self.server.interrupt(partial(self._replace_paused, node), steps)
        has_succeeded = self.run_once(node, method)
        self.server.interrupt(None)
        if fault == "none" and node is node.cluster.leader and self.now >= self._outage_ends_at:
            assert has_succeeded, f"{method}() has failed without a fault"
        if not has_succeeded and self.random.random() < 0.5:
            self._kill(node)

    def _replace_paused(self, paused: SimulatedNode) -> None:
        """While one node waits for the storage, another is elected, archives, makes a backup and prunes."""
        cluster = paused.cluster
        if others := [node for node in cluster.nodes if node is not paused]:
            cluster.elect(self.random.choice(others))
            self.run_once(cluster.leader, "archive")
            self.run_once(cluster.leader, "back_up_if_due")

    def run_once(self, node: SimulatedNode, method: str) -> bool:
        """Run one iteration of a thread of the node's BackupSchedule, and return whether it has succeeded."""
        if method == "back_up_if_due":
            node.apply()
        with self._acting_as(node), closing(BackupStorage(node.host.settings, "backups")) as storage:
            try:
                getattr(node.schedule, method)(storage)
            except BackupError as error:
                print(f"  failed: {error}")
                return False
        return True

    @contextmanager
    def _acting_as(self, node: SimulatedNode) -> Iterator[None]:
        number = node.cluster.nodes.index(node)
        print(f"  node {number}, {node.role.name}, has the entries {node.log_store.first_index}-{node.commit_index}")
        before = set(self.server.files)
        self.server.on_upload = partial(self.oracle.note_upload, node.cluster.timeline)
        self.server.is_down = self.now < self._outage_ends_at
        with node.host.activated():
            yield
        self.server.is_down = False
        for path in sorted(before.symmetric_difference(self.server.files)):
            print("    deleted" if path in before else "    stored", Path(path).name)

    # Hosts and times

    def new_host(self) -> Host:
        return Host(Path(tempfile.mkdtemp(dir=self._directory)), self._keys)

    def read_clock(self) -> int:
        """No two readings are equal, because a restore names the files that it moves aside after the time."""
        self.now += 1
        return self.now

    def _tick(self) -> int:
        self.now += self.random.randint(2, SECOND // 10)
        return self.now

    def _random_time(self, entries: list[Entry]) -> int:
        time = self.random.choice(entries).time
        return self.random.choice([time - 1, time, time + 1, self.random.randint(time, self.now)])
