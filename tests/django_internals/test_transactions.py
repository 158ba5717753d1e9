"""What raftlog reads and replaces on a connection has the effect that raftlog assumes."""

import pytest
from django.db import DEFAULT_DB_ALIAS, connections, transaction

from raftlog.django_internals import transactions as internals


@pytest.fixture
def connection():
    return connections[DEFAULT_DB_ALIAS]


def test_the_blocks_of_a_test_case_are_told_from_those_of_the_project(db, connection):
    outer = internals.open_blocks(connection)
    with (block := transaction.atomic()):
        assert internals.open_blocks(connection) == [*outer, block]
        assert internals.blocks_of_test_case(connection) == outer != []
        assert internals.blocks_of_project(connection) == [block]


def test_a_discarded_hook_does_not_run(transactional_db, connection):
    ran = []
    first, second = (lambda: ran.append(1)), (lambda: ran.append(2))
    with transaction.atomic():
        transaction.on_commit(first)
        start = internals.count_commit_hooks(connection)
        transaction.on_commit(second)
        assert internals.commit_hooks(connection, start) == [second]
        internals.discard_commit_hooks(connection, start)
    assert ran == [1]


def test_a_replacement_receives_the_hooks_until_its_block_ends(transactional_db, connection):
    received, ran = [], []
    with internals.replacing_methods(connection, on_commit=lambda hook, robust: received.append(hook)):
        assert internals.is_replaced(connection, "on_commit")
        transaction.on_commit(print)
    transaction.on_commit(lambda: ran.append(True))
    assert (received, ran, internals.is_replaced(connection, "on_commit")) == ([print], [True], False)


def test_atomic_ends_its_blocks_with_the_replacements(transactional_db, connection):
    ended = []

    def commit():
        ended.append("transaction")
        type(connection).commit(connection)

    replacing = internals.replacing_methods(
        connection, commit=commit, savepoint_commit=lambda sid: ended.append("savepoint")
    )
    with replacing, transaction.atomic(), transaction.atomic():
        pass
    assert ended == ["savepoint", "transaction"]


def test_the_rollback_flag_is_preserved(db, connection):
    with internals.preserving_rollback_flag(connection):
        transaction.set_rollback(True)
    assert not transaction.get_rollback()
