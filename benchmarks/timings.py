"""Two short timings that find only gross errors: a message between nodes, and the start of a test cluster.

    python -m benchmarks.timings

The command fails if a timing is above its limit.
"""

import argparse
import logging
import os
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager

import django

from benchmarks.nodes import SETTINGS
from raftlog.raft.consensus.messages import RequestVote
from raftlog.raft.transport.handshake import Identity
from raftlog.raft.transport.peer_channel import WebSocketPeerChannel
from tests.raft.transport.conftest import EchoNode

ROUNDS = 500
SECRET = "secret key of benchmarks"
MESSAGE_LIMIT = 0.005  # seconds; the shortest possible time is 0.13 to 0.28 ms
START_LIMIT = 1.0  # seconds of CPU time


@contextmanager
def echo_node() -> Iterator[str]:
    """Run the transport's consumers in a process that answers each message at once, and yield its address."""
    node = EchoNode(node_id="b", cluster="bench", secret_keys=[SECRET])
    try:
        yield node.address()
    finally:
        node.stop()


def message_seconds() -> float:
    """Return the 10th percentile of the time from a PeerChannel to a PeerConsumer and back."""
    request = RequestVote(1, "a", "b", 0, 0, False, False, "")
    identity = Identity("a", "bench", [SECRET.encode()])
    taken = []
    with echo_node() as address, closing(WebSocketPeerChannel("b", lambda: address, identity)) as channel:
        channel.connect()
        for _ in range(ROUNDS):
            began = time.perf_counter()
            channel.send([request])
            channel.receive()
            taken.append(time.perf_counter() - began)
    return sorted(taken)[ROUNDS // 10]


def cluster_start_seconds() -> float:
    """Return the CPU time in which a test cluster of three nodes starts."""
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", SETTINGS)
    django.setup()
    logging.disable(logging.WARNING)  # nodes that start and stop log every connection
    from raftlog.testing.cluster.cluster import RaftCluster

    with RaftCluster(3):
        pass  # the first cluster of a process also makes the template of the databases
    began = time.process_time()
    with RaftCluster(3):
        return time.process_time() - began


def main() -> int:
    argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter).parse_args()
    timings = [
        ("a small message and its response", message_seconds(), MESSAGE_LIMIT),
        ("the start of a test cluster, in CPU time", cluster_start_seconds(), START_LIMIT),
    ]
    for name, seconds, limit in timings:
        sys.stdout.write(f"{name}: {seconds * 1000:.2f} ms (limit: {limit * 1000:.0f} ms)\n")
    return 0 if all(seconds < limit for _, seconds, limit in timings) else 1


if __name__ == "__main__":
    sys.exit(main())
