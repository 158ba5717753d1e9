"""A command can read the project's other databases, and only its hooks can write to them."""

import pytest
from django.db import IntegrityError, connections, transaction

from raftlog import CommandFailed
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
