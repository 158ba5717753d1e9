"""A table is marked from when its entry may be committed until this host's database shows it (rule: read leases)."""

import pytest

from raftlog.raft.consensus.entries import HEADER_BYTES, OPEN_SESSION, SCHEMA, TRANSACTION, client_payload
from raftlog.raft.server.lease_publisher import MAX_BATCHES, MAX_ENTRIES, WANTED_FOR, LeasePublisher
from raftlog.raft.server.table_marks import EVERYTHING, mark_of
from tests.raft.consensus.cluster import LEASES, ConsensusCluster


class PublishingCluster(ConsensusCluster):
    """Each server publishes its lease where ConsensusState does. The body of a transaction is the name of its table."""

    def __init__(self):
        self.publishers = {}
        super().__init__("a", "b", "c", formed=True, settings=LEASES)
        for node_id, raft in self.rafts.items():
            publisher = self.publishers[node_id] = LeasePublisher(raft, lambda: self.now)
            publisher.marks_of_transaction = lambda payload: mark_of(payload[HEADER_BYTES:].decode())

    def carry_out(self, raft):
        self.publishers[raft.node_id].note_demand(self.now)
        super().carry_out(raft)
        self.publishers[raft.node_id].publish(self.now)

    def lease(self, node_id):
        return self.publishers[node_id].page.read()

    def write(self, *tables, kind=TRANSACTION):
        payloads = [client_payload(kind, b"s" * 16, 1, 0, table.encode()) for table in tables]
        return self.do("a", lambda raft: raft.propose(payloads, 0, self.now)).index

    def show(self, node_id, index):
        self.do(node_id, lambda raft: raft.applied_to(index))


@pytest.fixture
def cluster():
    cluster = PublishingCluster()
    cluster.elect("a")
    assert cluster.lease("a") is cluster.lease("b") is None
    cluster.run(0.35)
    for node_id in cluster.rafts:
        cluster.apply(node_id)
    assert cluster.lease("a").marks == cluster.lease("b").marks == 0
    return cluster


def test_a_follower_marks_a_table_before_the_commit_and_the_leader_with_it(cluster):
    index = cluster.write("x")
    while cluster.rafts["b"].log.last_index < index:
        cluster.deliver(cluster.wire.pop(0))
    assert (cluster.lease("a").marks, cluster.lease("b").marks) == (0, mark_of("x"))
    cluster.settle()
    assert cluster.lease("a").marks == mark_of("x")


def test_a_mark_stays_until_the_last_entry_of_its_table_is_visible(cluster):
    indices = []
    for table in "xyx":
        indices.append(cluster.write(table))
        cluster.settle()
    cluster.run(0.11)
    found = []
    for index in indices:
        cluster.show("b", index)
        found.append(cluster.lease("b").marks)
    assert found == [mark_of("x") | mark_of("y"), mark_of("x"), 0]


def test_entries_from_before_the_lease_are_marked_too(cluster):
    cluster.write("x")
    assert cluster.lease("c") is None
    cluster.run(0.35)
    assert cluster.lease("c").marks == mark_of("x")


@pytest.mark.parametrize(("kind", "marks"), [(OPEN_SESSION, 0), (SCHEMA, EVERYTHING)], ids=["session", "schema"])
def test_other_entries_have_the_marks_of_their_kind(cluster, kind, marks):
    before = cluster.lease("b")
    cluster.write("x", kind=kind)
    cluster.settle()
    after = cluster.lease("b")
    assert (after.marks, after.schema_version != before.schema_version) == (marks, kind == SCHEMA)


def test_a_host_that_is_far_behind_loses_no_mark(cluster):
    for _ in range(MAX_BATCHES):
        first_index = cluster.write("x")
        cluster.settle()
    for table in "yz":
        cluster.write(table)
        cluster.settle()
    cluster.run(0.11)
    cluster.show("b", first_index + 1)
    assert cluster.lease("b").marks & mark_of("z")
    cluster.write(*["x"] * (MAX_ENTRIES + 1))
    cluster.settle()
    assert cluster.lease("b").marks == EVERYTHING


def test_a_host_on_which_nobody_reads_gives_its_lease_up(cluster):
    cluster.run(WANTED_FOR + 0.3, step=0.05)
    assert not cluster.rafts["a"].leadership.granted_leases


def test_a_stopping_node_withdraws_its_lease_at_once(cluster):
    cluster.publishers["b"].give_up()
    assert cluster.lease("b") is None
    cluster.run(0.25)
    assert cluster.lease("b") is None
    assert not cluster.rafts["b"].is_granted_lease


def test_a_schema_that_a_query_read_on_the_primary_is_not_used_once_it_marks_tables_again(cluster):
    """The primary marks no tables, so a query may read the schema just before an entry changes it."""
    cluster.do("a", lambda raft: raft.note_visible(raft.last_applied, 7))
    index = cluster.write("", kind=SCHEMA)
    cluster.settle()
    before = cluster.lease("a")
    assert (before.epoch, before.marks) == (7, 0)
    cluster.show("a", index)
    cluster.do("a", lambda raft: raft.note_visible(index, 0))
    assert cluster.lease("a").schema_version != before.schema_version
