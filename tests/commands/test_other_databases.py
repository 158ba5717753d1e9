"""A command cannot use the project's other databases, but its hooks can."""

import pytest
from django.db import connections, transaction

from raftlog.commands.decorator import Command
from raftlog.commands.registry import Registry
from tests.apply.log import apply_all, opened, value_or_failure
from tests.apply.machines import new_machine


@pytest.fixture
def other(tmp_path):
    """A second database, whose file exists only once something has connected to it."""
    path = tmp_path / "other.sqlite3"
    options = {"ENGINE": "django.db.backends.sqlite3", "NAME": path}
    connections.settings["other"] = connections.configure_settings({"default": options})["default"]
    yield path
    connections["other"].close()
    del connections["other"], connections.settings["other"]


def run(function):
    known, log = Registry(), opened()
    known.add(command := Command(function, name="function"))
    log.add(command)
    machine = new_machine("default", commands=known, is_leader=lambda: True)
    return value_or_failure(apply_all(machine, log.payloads)[-1])


def create_table():
    connections["other"].cursor().execute("CREATE TABLE made (id integer)")


@pytest.mark.parametrize("use", [create_table, transaction.atomic("other")(list)], ids=["query", "atomic"])
def test_a_command_fails_before_it_connects_to_another_database(sqlite, other, use):
    status, _, message = run(lambda ctx: use())
    assert status == "failed"
    assert "only use the replicated database 'default', but this one uses 'other'" in message
    assert not other.exists()


def test_a_hook_may_use_another_database_and_its_connection_is_closed_afterwards(sqlite, other):
    run(lambda ctx: ctx.on_leader(create_table))
    assert connections["other"].connection is None
    assert connections["other"].introspection.table_names() == ["made"]
