"""Nothing here makes the runner create test databases, so the aliases still refer to the real ones."""

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.test import SimpleTestCase

from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.testing.django import Inline, RaftCluster, RaftInlineMixin
from tests.setups.callers import propose
from tests.setups.shop.commands import note_afterwards


def test_the_node_is_refused_although_the_process_is_connected():
    with pytest.raises(NodeUnavailable, match="A test process cannot use"):
        propose(note_afterwards, "test")


@pytest.mark.parametrize("name", ["raft_inline", "raft_cluster"])
def test_a_fixture_that_is_requested_late_is_refused(request, name):
    with pytest.raises(ImproperlyConfigured, match="has no test database"):
        request.getfixturevalue(name)


@pytest.mark.parametrize("tool", [Inline, RaftCluster])
def test_a_context_manager_is_refused(tool):
    with pytest.raises(ImproperlyConfigured, match="has no test database"), tool():
        pass


def test_the_mixin_requires_a_class_that_cleans_up():
    class Simple(RaftInlineMixin, SimpleTestCase):
        pass

    with pytest.raises(TypeError, match="would leave its rows behind"):
        Simple.setUpClass()
