import pytest

from tests.setups.tools import steps


@pytest.mark.parametrize("repetition", [1, 2])
def test_cluster(raft_cluster, repetition):
    steps.use_cluster(raft_cluster)
