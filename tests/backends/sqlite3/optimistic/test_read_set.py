"""A read by the value of an indexed column is certified by that value, whether or not a row has it.

Rule: certification.
"""

import sys
from contextlib import ExitStack

import pytest
from django.contrib.auth.models import Group, Permission, User
from django.contrib.contenttypes.models import ContentType
from django.db import transaction

from raftlog.apply.transactions.table_schema import MANY_VALUES
from raftlog.backends.sqlite3.apply.versions import MAX_VERSIONED_ROWS
from raftlog.backends.sqlite3.optimistic.read_set import MAX_PENDING_BYTES
from raftlog.client.effects import Effects
from raftlog.exceptions.database import TransactionConflict
from tests.backends.sqlite3.people import INSERT, hosts

__all__ = ["hosts"]  # the fixture

BY_NAME = 'SELECT "person"."id" FROM "person" WHERE "person"."name" = %s LIMIT 21'
BY_TEAM = 'SELECT "person"."id", "person"."age" FROM "person" WHERE "person"."team_id" = %s ORDER BY "person"."id" ASC'


def commits_after(hosts, read, write, other):
    """T1 reads on one host, and writes another row. Meanwhile T2 commits on the other host. Does T1 commit?"""
    one, two = hosts
    one.run("BEGIN")
    one.run(*read)
    two.run(*other)
    try:
        one.run(*write)
        one.connection.commit()
    except TransactionConflict:
        one.connection.rollback()
        return False
    return True


NEW = (INSERT, 50, "zoe", 50, 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("read", "other", "commits"),
    [
        # found or not: a writer of another value does not matter
        ((BY_NAME, "carl"), (INSERT, 3, "dora", 9, 1), True),
        ((BY_NAME, "ann"), (INSERT, 3, "dora", 9, 1), True),
        ((BY_TEAM, 7), (INSERT, 3, "dora", 9, 1), True),
        ((BY_TEAM, 7), ("DELETE FROM person WHERE id = %s", 2), True),
        # phantoms: a row that appears, moves in, moves out, goes, or changes
        ((BY_NAME, "carl"), (INSERT, 3, "carl", 9, 1), False),
        ((BY_NAME, "carl"), ("UPDATE person SET name = 'carl' WHERE id = %s", 2), False),
        ((BY_NAME, "ann"), ("UPDATE person SET name = 'carl' WHERE id = %s", 1), False),
        ((BY_NAME, "ann"), ("UPDATE person SET age = 31 WHERE id = %s", 1), False),
        ((BY_NAME, "ann"), ("DELETE FROM person WHERE id = %s", 1), False),
        ((BY_TEAM, 7), (INSERT, 3, "carl", 7, 1), False),
        ((BY_TEAM, 7), ("UPDATE person SET team_id = 7 WHERE id = %s", 2), False),
        ((BY_TEAM, 9), ("UPDATE person SET team_id = 9 WHERE id = %s", 2), False),
        ((BY_TEAM, 7), ("UPDATE person SET team_id = NULL WHERE id = %s", 1), False),
        # an index makes the other statement's table another
        ((BY_TEAM, 7), ("DROP INDEX person_team",), False),
    ],
)
def test_a_lookup_of_a_value_conflicts_with_a_write_of_that_value(hosts, read, other, commits):
    assert commits_after(hosts, read, NEW, other) is commits


def test_an_entry_of_many_rows_counts_as_changing_all_values(hosts):
    one, two = hosts
    one.run("BEGIN")
    one.run(BY_NAME, "nobody")
    rows = [(number, f"name {number}", number, 1) for number in range(100, 101 + MAX_VERSIONED_ROWS // 2)]
    with two.connection.cursor() as cursor:
        cursor.executemany(INSERT, rows)
    one.run(*NEW)
    with pytest.raises(TransactionConflict):
        one.connection.commit()
    one.connection.rollback()
    assert commits_after(hosts, (BY_NAME, "nobody"), NEW, (INSERT, 3, "dora", 9, 1))


@pytest.fixture
def auth(hosts):
    with hosts[0].connection.schema_editor() as editor:
        for model in (ContentType, Permission, Group, User):
            editor.create_model(model)
    for host in hosts:
        host.catch_up()
    return hosts


def test_what_django_asks_most_is_certified_by_value(auth):
    """Queries of get_or_create, of signing in, of related managers and of the unique checks of forms."""
    alias, connection = auth[0].name, auth[0].connection
    user = User.objects.using(alias).create(username="first")
    users, groups = User.objects.using(alias), User.groups.through.objects.using(alias)
    permissions = Permission.objects.using(alias)
    queries = {
        "auth_user": lambda: [
            users.filter(username="x").first(),
            users.filter(username="x").exists(),
            users.filter(username="x").exclude(pk=user.pk).exists(),
        ],
        "auth_user_groups": lambda: groups.filter(user_id=user.pk, group_id__in=[1, 2]).count(),
        "auth_permission": lambda: permissions.filter(content_type_id=3, codename="x").exists(),
    }
    for table, query in queries.items():
        with transaction.atomic(using=alias):
            query()
            read_set = connection.local_transaction.dependencies.read_set.resolve()
            assert table not in read_set.tables
            assert MANY_VALUES in {key for name, key in read_set.rows if name == table}


def test_different_users_are_got_or_created_at_once_and_the_same_one_once(auth):
    users = [User.objects.using(host.name) for host in auth]

    def at_once(*names):
        """The transactions of all hosts begin before any ends. The first host's commits first."""
        with Effects(), ExitStack() as last, ExitStack() as first:
            for stack, host, found, name in zip((first, last), auth, users, names, strict=True):
                stack.enter_context(transaction.atomic(using=host.name))
                assert found.get_or_create(username=name)[1]

    at_once("ann", "bob")
    with pytest.raises(TransactionConflict):
        at_once("carl", "carl")
    for found in users:
        assert not found.get_or_create(username="carl")[1]
        assert found.count() == 3


def test_large_parameters_are_not_kept_until_the_commit_and_their_reads_still_count(hosts):
    one, two = hosts
    text = "x" * (MAX_PENDING_BYTES + 1)
    references = sys.getrefcount(text)
    one.run("BEGIN")
    one.run("SELECT count(*) FROM person WHERE instr(%s, name)", text)
    one.run(*NEW)
    assert sys.getrefcount(text) == references

    two.run(INSERT, 51, "x", 51, 1)
    with pytest.raises(TransactionConflict):
        one.connection.commit()
