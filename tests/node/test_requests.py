"""The requests that a node answers: their handlers are found on the node and on its parts."""

from functools import partial

import pytest

from benchmarks.log_only.state_machine import LogOnlyStateMachine
from raftlog import conf
from raftlog.exceptions.proposals import ConfigurationChangeRefused
from raftlog.node.node import Node
from raftlog.node.requests import NodeRequests
from raftlog.operations.inspection.requests import DescribeEntry, GetAppliedEntries, ListElectionEvents, ReadLog
from raftlog.operations.membership.requests import TransferLeadership
from raftlog.operations.status.requests import GetMetrics, GetStatus, ListThreads
from raftlog.raft.server.node_request import answer_locally, handlers_of
from tests.waiting import wait_until
from tests.wire import over_the_wire


@pytest.fixture(scope="module")
def send(tmp_path_factory):
    """Sends a request to a node that leads a cluster of one."""
    directory = tmp_path_factory.mktemp("node") / "raft"
    node = Node(conf.load_settings({"NODE_ID": "a", "DATA_DIR": str(directory)}), state_machine=LogOnlyStateMachine())
    node.start()
    wait_until(lambda: node.service.state.raft.last_applied)
    handlers = node.handlers() | handlers_of(NodeRequests(node))
    yield lambda request: over_the_wire(request, partial(answer_locally, handlers))
    node.stop()


def test_status_has_the_parts_of_the_node_their_threads_and_its_disk(send):
    status = send(GetStatus())
    assert (status.role, status.healthy, status.problems) == ("leader", True, [])
    assert status.disk["taken"] > 0
    assert status.scrub.passes == 0
    assert {"raftlog-a-log-sync", "raftlog-a-scrub"} <= status.threads.keys()
    assert {"raftlog-a-log-sync", "raftlog-a-scrub"} <= {thread.name for thread in send(ListThreads(stacks=True))}


def test_metrics_are_in_the_format_of_prometheus(send):
    lines = send(GetMetrics()).splitlines()
    assert "raftlog_term 1.0" in lines
    assert "raftlog_voters_up 1.0" in lines
    assert 'raftlog_role{raftlog_role="leader"} 1.0' in lines


def test_requests_return_entries_and_elections(send):
    answer = send(ReadLog(1, 1))
    assert (answer.first_index, len(answer.batch)) == (1, 1)
    assert send(GetAppliedEntries(1, 1)).moments[0].last_index >= 1
    assert send(DescribeEntry(1)).index == 1
    assert [event.kind for event in send(ListElectionEvents(1))] == ["leader"]


def test_leadership_cannot_be_handed_over_without_another_voter(send):
    with pytest.raises(ConfigurationChangeRefused, match="no other voter is connected"):
        send(TransferLeadership())
