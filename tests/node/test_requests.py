"""The requests that a node answers: they are found by name, on the node and on its parts."""

import pytest

from benchmarks.log_only.state_machine import LogOnlyStateMachine
from raftlog import conf
from raftlog.exceptions.proposals import ConfigurationChangeRefused
from raftlog.node.node import Node
from raftlog.node.requests import NodeRequests
from raftlog.raft.server.component import requests_of
from tests.waiting import wait_until


@pytest.fixture(scope="module")
def ask(tmp_path_factory):
    """Asks a node that leads a cluster of one: (name, arguments) -> answer."""
    directory = tmp_path_factory.mktemp("node") / "raft"
    node = Node(conf.load_settings({"NODE_ID": "a", "DATA_DIR": str(directory)}), state_machine=LogOnlyStateMachine())
    node.start()
    wait_until(lambda: node.service.state.raft.last_applied)
    requests = node.requests() | requests_of(NodeRequests(node))
    yield lambda name, **arguments: requests[name](arguments)
    node.stop()


def test_status_has_the_parts_of_the_node_their_threads_and_its_disk(ask):
    status = ask("status")
    assert (status["role"], status["healthy"], status["problems"]) == ("leader", True, [])
    assert status["disk"]["taken"] > 0
    assert status["scrub"]["passes"] == 0
    assert {"raftlog-a-log-sync", "raftlog-a-scrub"} <= status["threads"].keys()
    assert {"raftlog-a-log-sync", "raftlog-a-scrub"} <= {thread["name"] for thread in ask("threads", stacks=True)}


def test_metrics_are_in_the_format_of_prometheus(ask):
    lines = ask("metrics").splitlines()
    assert "raftlog_term 1.0" in lines
    assert "raftlog_voters_up 1.0" in lines
    assert 'raftlog_role{raftlog_role="leader"} 1.0' in lines


def test_requests_return_entries_and_elections(ask):
    answer = ask("log_read", first=1, last=1)
    assert (answer["first_index"], len(answer["batch"])) == (1, 1)
    assert ask("applied", first=1, last=1)["moments"][0][0] >= 1
    assert ask("describe_entry", index=1)[0] == 1
    assert [event["kind"] for event in ask("elections", count=1)] == ["leader"]


def test_leadership_cannot_be_handed_over_without_another_voter(ask):
    with pytest.raises(ConfigurationChangeRefused, match="no other voter is connected"):
        ask("transfer")
