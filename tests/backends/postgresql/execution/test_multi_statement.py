"""A string of several statements behaves as on the stock backend."""

import pytest
from django.db import DatabaseError, transaction
from django.test.utils import CaptureQueriesContext

from tests.backends.postgresql.single_host import database

pytestmark = pytest.mark.postgresql

__all__ = ["database"]  # the fixture


def test_several_statements_are_logged_as_they_were_given(database):
    with CaptureQueriesContext(database.connection) as queries:
        database.run("SELECT 1; SELECT 2")
    assert [query["sql"] for query in queries] == ["SELECT 1; SELECT 2"]


def test_several_statements_are_one_transaction_with_all_their_results(database):
    def results(sql, *params):
        """The rows of each statement, or how many rows it changed."""
        with database.connection.cursor() as cursor:
            cursor.execute(sql, params or None)
            found = [cursor.fetchall() if cursor.description else cursor.rowcount]
            while cursor.nextset():
                found.append(cursor.fetchall() if cursor.description else cursor.rowcount)
            return found

    before = len(database.entries)
    assert results("SELECT 1; SELECT 2, ';' -- ; SELECT 3") == [[(1,)], [(2, ";")]]
    with pytest.raises(DatabaseError):
        results("INSERT INTO worded VALUES ('x', 1); SELECT 1 / 0")
    assert len(database.entries) == before
    assert results(
        "INSERT INTO worded VALUES (%s, 1) RETURNING word; CREATE TABLE made (w text); INSERT INTO made SELECT word "
        "FROM worded; UPDATE worded SET n = 7", "a;'"
    ) == [[("a;'",)], -1, 1, 1]  # fmt: skip
    assert len(database.entries) == before + 1
    assert results("BEGIN; DELETE FROM made; DELETE FROM worded; COMMIT") == [-1, 1, 1, -1]
    with transaction.atomic(database.alias):
        assert results("SET LOCAL raftlog_test.who = 'me'; SELECT current_setting('raftlog_test.who')")[1] == [("me",)]
