"""Claims and reports for the tests of the cluster's write lock."""

from raftlog.raft.consensus.entries import KEY, TRANSACTION, client_payload
from raftlog.raft.coordinator.messages import WriteLockClaim

MINE, OTHERS = b"m" * 16, b"o" * 16


def payload(session, sequence=1, kind=TRANSACTION):
    return client_payload(kind, session, sequence, 0, b"x")


def claim(session, sequence=1, timeout=5.0, **more):
    return WriteLockClaim(payload(session, sequence)[KEY], f"program {session[:1].decode()}", timeout, 10.0, **more)


def report(table, node_id, *claims, now=0.0, is_intact=True):
    table.update(node_id, claims, lambda _: is_intact, now)
