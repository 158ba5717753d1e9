"""The parts of a node that a comparison of databases uses."""

import types
from unittest.mock import MagicMock

from raftlog.apply.held import Watch
from raftlog.apply.metadata.running_hash import HashHistory, Link
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.node.divergence.compare import Comparison
from raftlog.operations.divergence.requests import RunningHashes
from raftlog.raft.consensus.configuration import Configuration, Server

A, B, C = b"a" * 16, b"b" * 16, b"c" * 16
START = 10


class Service:
    """The service of node a. `not_serving` has the reasons for which it was to take no more part."""

    def __init__(self, voters, last_index=START):
        servers = {node: Server("") for node in voters}
        log = types.SimpleNamespace(last_index=last_index)
        raft = types.SimpleNamespace(node_id="a", configuration=Configuration("", servers, tuple(voters)), log=log)
        self.state = types.SimpleNamespace(raft=raft, stop_serving=self.stop_serving)
        self.not_serving = []

    def stop_serving(self, problem):
        self.not_serving.append(problem.text)

    def read_entry(self, index):
        return None


def made(voters, peers, value=A, monkeypatch=None, last_index=START):
    """Node a with this running hash at index 11. `peers` has the others' answers: node -> (hash at 11, other keys).

    The node has started with a log that ends at `last_index`. Returns the comparison, and the list of what it reports.
    """
    history = HashHistory(START, b"0" * 16)
    history.extend([Link(11, value, b"")], 11)
    machine = types.SimpleNamespace(watch=Watch(history, ""), alias="default", position=lambda: ("old", START, 1))
    reported = []

    def send(peer, request):
        if peer not in peers:
            raise NodeUnavailable(peer)
        there, changes = peers[peer]
        values = {START: b"0" * 16, 11: there}
        at = values.get(request.index)
        return RunningHashes(**{"applied": 11, "value": there, "at": at} | changes)

    comparison = Comparison(Service(voters, last_index), machine, send, reported.append, lambda name, error: None)
    monkeypatch.setattr(comparison, "open_reader", MagicMock)
    monkeypatch.setattr(comparison, "_diagnoser", lambda reader: Comparison._diagnoser(comparison, None))  # no rows
    return comparison, reported
