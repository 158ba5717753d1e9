"""Apply records the keys that it assigns, so that the log can name the rows (rule: insert fast path)."""

from contextlib import closing

import pytest
from django.db import connection

from raftlog.apply.metadata import assigned_keys
from raftlog.apply.transactions.write_set import FAST_PATH
from tests.apply.log import apply_all, inserting, opened
from tests.apply.machines import new_machine
from tests.apply.warehouse.models import Item
from tests.lone_process import run_alone

CREATE = """
import django
from django.core.management import call_command
django.setup()
call_command("migrate", verbosity=0)
from django.contrib.auth.models import Group
Group.objects.create(pk=40, name="given")
Group.objects.create(name="assigned")
"""
SHOW = """
from django.core.management import execute_from_command_line
execute_from_command_line(["manage.py", "raft", "log", "--grep", "insert auth_group"])
"""


def test_the_first_key_of_an_entry_is_recorded_until_it_expires(database, monkeypatch):
    if connection.vendor != "sqlite":
        pytest.skip("only SQLite has the insert fast path")
    monkeypatch.setattr(assigned_keys, "PRUNE_INTERVAL", 1)
    monkeypatch.setattr(assigned_keys, "KEPT_ENTRIES", 1)
    log = opened()
    for names in ("ab", "cd", "e"):
        write_set = inserting(*(Item(name=name) for name in names))
        write_set.flags = FAST_PATH
        log.add(write_set)
    with closing(new_machine()) as machine:
        apply_all(machine, log.payloads)
        found = assigned_keys.read_first_keys(connection, 1, 99)
    assert found == {5: Item.objects.get(name="c").pk, 6: Item.objects.get(name="e").pk}


@pytest.mark.processes
def test_the_log_has_the_key_of_a_created_row_after_the_node_has_stopped(tmp_path):
    created = run_alone(tmp_path, CREATE, apps=[])
    assert created.returncode == 0, created.stderr
    assert "insert auth_group id=41 name='assigned'" in run_alone(tmp_path, SHOW, apps=[]).stdout
