"""Builds the status of a node, and the report of its conditions."""

import errno

import msgspec

from raftlog import conf
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.operations.status.collect import collect
from raftlog.operations.status.conditions import CONDITIONS
from raftlog.operations.status.extensions import PART_STATUS
from raftlog.operations.status.report import NodeStatus

ADDRESSES = {"a": "ws://h:1", "b": "ws://h:2", "c": "ws://h:3"}
WAITING_NODE = {"NODE_ID": "d", "ADDRESS": "ws://h:4"}
CONFIGURATION = {"voters": ["a", "b", "c"], "outgoing": [], "learners": [], "goal_voters": []}
REFUSED = ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
ALL_CONDITIONS = dict(CONDITIONS)
for module in PART_STATUS.modules(reported=["postgresql", "alerts", "backups"]):
    ALL_CONDITIONS |= module.CONDITIONS


def settings(**changes):
    return conf.load_settings({"NODE_ID": "a", "MEMBERS": ADDRESSES} | changes)


def status(node_id, **changes):
    members = {
        each: {"address": address, "voter": True, "incarnation": f"directory-{each}", "last_contact": 0.1}
        for each, address in ADDRESSES.items()
    }
    return {
        "node_id": node_id, "cluster_id": "f00", "incarnation": f"directory-{node_id}", "role": "follower",
        "current_term": 3, "leader_id": "b", "commit_index": 9, "last_applied": 9, "problems": [], "members": members,
        "configuration": CONFIGURATION, "address": ADDRESSES.get(node_id, WAITING_NODE["ADDRESS"]),
    } | changes  # fmt: skip


def report_of(config, reaches=None, **answers):
    """The report of a cluster whose nodes give these answers: a status, or why connecting to them fails."""

    def ask(address):
        places = {address: node_id for node_id, address in ADDRESSES.items()} | {None: config.node_id}
        answer = answers.get(places.get(address), REFUSED)
        if isinstance(answer, Exception):
            raise NodeUnavailable(f"the node at {address} cannot be reached: {answer}") from answer
        return msgspec.convert(answer, NodeStatus)

    return collect(config, ask, probe=reaches and (lambda nodes: reaches))
