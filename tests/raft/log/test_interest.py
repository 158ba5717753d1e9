"""A process shows its interest in a data directory only while it waits, whoever has copies of its descriptors."""

import os

import pytest

from raftlog.raft.log.interest import Interest


@pytest.fixture(autouse=True)
def _with_inherited_descriptors(monkeypatch):
    """Keep a copy of each descriptor, as a child does that is forked while it is open."""
    copies, open_descriptor = [], Interest._open

    def open_and_copy(interest):
        descriptor = open_descriptor(interest)
        copies.append(os.dup(descriptor))
        return descriptor

    monkeypatch.setattr(Interest, "_open", open_and_copy)
    yield
    for copy in copies:
        os.close(copy)


def test_a_fork_during_the_owners_poll_leaves_no_lock(tmp_path):
    owner = Interest(tmp_path)
    assert [owner.is_shown(), owner.is_shown()] == [False, False]


def test_a_fork_during_a_wait_does_not_prolong_the_interest(tmp_path):
    owner = Interest(tmp_path)
    with Interest(tmp_path):
        assert owner.is_shown()
    assert not owner.is_shown()
