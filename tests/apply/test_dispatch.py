"""A failure that may be particular to one host is held until the others confirm it, and is then the entry's result."""

import sys

import pytest
from django.db import connection

from raftlog.commands.decorator import Command
from raftlog.commands.registry import Registry
from tests.apply.log import apply_all, opened, value_or_failure
from tests.apply.machines import new_machine
from tests.apply.warehouse.models import Item

FAULTS = {
    "syntax": lambda: connection.cursor().execute("SELEC 1"),
    "function": lambda: connection.cursor().execute("SELECT no_such_function()"),
    "parameters": lambda: connection.cursor().execute("SELECT %s", [object()]),
    "import": lambda: __import__("no_such_module"),
    "file": lambda: open("/no/such/file"),  # noqa: SIM115
    "recursion": lambda: FAULTS["recursion"](),
    "exit": sys.exit,
}


@pytest.mark.parametrize("fault", FAULTS)
def test_a_command_fails_once_the_other_hosts_have_confirmed_its_error(sqlite, monkeypatch, fault):
    def add(ctx, *, name: str):
        Item.objects.create(id=ctx.index, name=name, stock=0)
        return FAULTS[name]() if name in FAULTS else name

    known, command, held = Registry(), Command(add, name="add"), []
    known.add(command)
    machine = new_machine("default", commands=known)
    machine.watch.is_compared = True

    def confirm(entry):
        held.append((entry.index, machine.last_applied))
        machine.watch.accept(entry.index)

    monkeypatch.setattr(machine.watch, "hold", confirm)
    log = opened()
    for name in ("before", fault, "after"):
        log.add(command, name=name)
    before, failure, after = map(value_or_failure, apply_all(machine, log.payloads)[1:])
    assert held == [(5, 4)]
    assert (before, failure[0], after) == ("before", "failed", "after")
    assert sorted(Item.objects.values_list("name", flat=True)) == ["after", "before"]
    assert machine.watch.history.has_failed_at(5)
    assert not machine.watch.history.has_failed_at(6)
