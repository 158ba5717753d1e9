"""Applications read a node's lease from shared memory, and never rely on a record that is not whole."""

import os
import sys
from math import inf

import pytest

from raftlog.raft.server.lease_page import LeasePage, ReadLease, new_descriptor
from raftlog.raft.server.table_marks import EVERYTHING

LEASE = ReadLease(until=100.5, marks=EVERYTHING - 2, schema_version=7, epoch=3)


@pytest.fixture
def descriptor():
    if sys.platform != "linux":
        pytest.skip("only Linux has read leases")
    made = new_descriptor()
    assert made >= 0
    yield made
    os.close(made)


@pytest.fixture
def node(descriptor):
    page = LeasePage(descriptor, lambda: 100.0)
    page.clear()
    return page


def test_a_lease_is_valid_until_its_end(node, descriptor):
    now = 100.0
    application = LeasePage(descriptor, lambda: now)
    assert application.read() is None
    node.write(LEASE)
    assert application.read() == LEASE
    now = LEASE.until
    assert application.read() is None


def test_the_node_sees_when_an_application_last_read(node, descriptor):
    assert node.wanted_at == -inf
    LeasePage(descriptor, lambda: 101.0).read()
    assert node.wanted_at == 101.0


def test_a_record_with_parts_of_two_leases_is_not_a_lease(node, descriptor):
    node.write(LEASE._replace(until=-inf))
    old = os.pread(descriptor, 4096, 0)
    node.write(LEASE._replace(marks=0))
    new = os.pread(descriptor, 4096, 0)
    for cut in range(len(old.rstrip(b"\0"))):
        for data in (old[:cut] + new[cut:], new[:cut] + old[cut:]):
            os.pwrite(descriptor, data, 0)
            lease = LeasePage(descriptor, lambda: 100.0).read()
            assert lease == (LEASE._replace(marks=0) if data[8:] == new[8:] else None)


def test_a_process_whose_clock_is_behind_the_nodes_never_uses_the_lease(node, descriptor):
    now = 90.0
    application = LeasePage(descriptor, lambda: now)
    node.write(LEASE)
    assert application.read() is None
    now = 100.1  # by the node's clock, the lease ended long ago
    assert application.read() is None
