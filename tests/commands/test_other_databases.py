"""A command can read the project's other databases, and only its hooks can write to them."""

from contextlib import ExitStack, closing, suppress

import pytest
from django import test
from django.db import DataError, IntegrityError, connections, transaction
from django.db.backends.signals import connection_created
from psycopg.sql import SQL

from raftlog.client.effects import Effects
from raftlog.client.retry import writes_watched
from raftlog.exceptions import CommandFailed
from tests import services
from tests.apply.warehouse.models import Item


@pytest.fixture
def other(node, tmp_path):
    options = {"ENGINE": "django.db.backends.sqlite3", "NAME": tmp_path / "other.sqlite3"}
    connections.settings["other"] = connections.configure_settings({"default": options})["default"]
    connections["other"].cursor().execute("CREATE TABLE note (id integer)")
    yield
    node.settle()
    connections["other"].close()
    del connections["other"], connections.settings["other"]


def write():
    connections["other"].cursor().execute("INSERT INTO note VALUES (1)")


def count():
    return connections["other"].cursor().execute("SELECT count(*) FROM note").fetchone()[0]


@pytest.mark.parametrize("use", [write, transaction.atomic("other")(write)], ids=["query", "atomic"])
def test_a_command_cannot_write_to_another_database(other, declare, use):
    with pytest.raises(CommandFailed, match=r"only write to the replicated database 'default'.* writes to 'other'"):
        declare(lambda: use()).propose()
    assert count() == 0


def test_a_command_can_read_another_database(other, declare):
    write()
    assert declare(count).propose() == 1


def test_a_query_may_begin_with_a_comment_or_a_common_table_expression_and_a_write_may_not(other, declare):
    run = declare(lambda sql: connections["other"].cursor().execute(sql).fetchone())
    for sql in ("/* a */ SELECT 1", "-- a\nSELECT 1", "WITH one AS (SELECT 1) SELECT * FROM one", "VALUES (1)"):
        assert run.propose(sql) == (1,)
    for sql in ("/* SELECT */ DELETE FROM note", "WITH one AS (SELECT 1)\nINSERT INTO note SELECT * FROM one"):
        with pytest.raises(CommandFailed, match="writes to 'other'"):
            run.propose(sql)


@pytest.mark.parametrize("alias", ["default", "other"])
def test_a_hook_of_any_alias_runs_after_the_commit_and_may_write_to_another_database(node, other, declare, alias):
    def add(name: str):
        transaction.on_commit(write, using=alias)
        Item.objects.create(name=name, stock=-1 if name == "fails" else 0)

    command = declare(add)
    with pytest.raises(IntegrityError):
        command.propose("fails")
    command.propose("nail")
    node.settle()
    assert count() == 1


@pytest.mark.parametrize("outer", [[], ["other"], ["default"], ["default", "other"], ["other", "default"]], ids=str)
def test_the_hook_of_a_direct_call_runs_only_after_all_commits(other, declare, outer):
    inner = declare(lambda: transaction.on_commit(lambda: seen.append("hook"), using="other"))

    @declare
    def send(fails: bool):
        inner()
        transaction.set_rollback(fails)

    for rolled_back in [None, "the call", *outer]:
        seen = []
        with ExitStack() as stack:
            for alias in outer:
                stack.enter_context(transaction.atomic(alias))
            send(rolled_back == "the call")
            assert not (outer and seen)
            if rolled_back in outer:
                transaction.set_rollback(True, rolled_back)
        assert seen == ([] if rolled_back else ["hook"])


@pytest.mark.parametrize("captured", [["other"], ["default"], ["default", "other"]], ids=str)
def test_a_test_case_captures_the_hook_of_a_direct_call(other, declare, captured):
    @declare
    def send(fails: bool):
        transaction.on_commit(lambda: seen.append(fails), using="other")
        transaction.set_rollback(fails)

    class Case(test.TestCase):
        databases = frozenset({"default", "other"})

    seen = []
    with ExitStack() as stack:
        stack.callback(Case._rollback_atomics, Case._enter_atomics())
        for alias in captured:
            stack.enter_context(Case.captureOnCommitCallbacks(using=alias, execute=True))
        send(fails=True)
        send(fails=False)
    assert seen == [False]


@pytest.mark.postgresql
@pytest.mark.parametrize("form", [str.encode, SQL, lambda text: SQL("{} {}").format(SQL(text), SQL(""))])
def test_a_statement_for_another_database_need_not_be_a_str(node, declare, form, monkeypatch):
    options = services.postgresql("public")
    monkeypatch.setitem(connections.settings, "other", connections.configure_settings({"default": options})["default"])

    def run(text: str):
        with closing(connections["other"]) as stock:
            return stock.cursor().execute(form(text)).rowcount

    try:
        with Effects() as work, writes_watched(work):
            assert (run("SELECT 1"), work.count) == (1, 0)
            run("CREATE TEMPORARY TABLE note ()")
            assert work.count == 1
        command = declare(run)
        assert command.propose("SELECT 1") == 1
        with pytest.raises(CommandFailed, match="writes to 'other'"):
            command.propose("CREATE TEMPORARY TABLE note ()")
    finally:
        node.settle()
        del connections["other"]


def test_a_call_leaves_the_execute_wrapper_that_was_added_when_another_database_connected(other, declare):
    def trace(execute, *arguments):
        return execute(*arguments)

    def add_trace(connection, **kwargs):
        if connection.alias == "other":
            connection.execute_wrappers.append(trace)

    @declare
    def read():
        count()

    connections["other"].close()
    connection_created.connect(add_trace)
    try:
        read()
    finally:
        connection_created.disconnect(add_trace)
    write()
    assert connections["other"].execute_wrappers == [trace]


@pytest.mark.postgresql
def test_a_direct_call_fails_if_it_has_aborted_its_callers_transaction(node, declare, monkeypatch):
    options = services.postgresql("public")
    monkeypatch.setitem(connections.settings, "other", connections.configure_settings({"default": options})["default"])

    @declare
    def read():
        with suppress(DataError), transaction.atomic():
            connections["other"].cursor().execute("SELECT 1 / 0")

    try:
        read()
        with pytest.raises(transaction.TransactionManagementError, match="on 'other'"), transaction.atomic("other"):
            read()
    finally:
        connections["other"].close()
        del connections["other"]
