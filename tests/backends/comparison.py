"""Compares the digests of databases of either engine, as `raft check-replicas` does."""

from types import SimpleNamespace

from raftlog.node.divergence.digest import Digest, PinnedReader
from raftlog.operations.divergence.cluster_digest import report


class Member:
    """A node's digest of the database as it is now, as `raft check-replicas` sees it. All running hashes are equal."""

    is_done, error = True, ""

    def __init__(self, node_id, connection, request):
        reader = PinnedReader(connection.table_reader())
        request.addfinalizer(reader.close)
        digest = Digest(reader, [], "")
        digest._hash()
        digest.state = "done"
        self.node_id, self.status, self.read_rows = node_id, digest.status(), digest.read_rows
        self.hashes = dict.fromkeys(range(100), (0, b"x"))


def compared(*members):
    return report(SimpleNamespace(members=members, voters=["a", "b", "c"], leader_id="a"))
