from raftlog.testing.django import RaftClusterTestCase
from tests.setups.tools import steps


class ClusterTest(RaftClusterTestCase):
    def test_once(self):
        steps.use_cluster(self.raft_cluster)

    test_again = test_once
