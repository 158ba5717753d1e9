"""On PostgreSQL, a call finds the session and the transaction as if it were the first (rule: commands run once)."""

from contextlib import closing
from itertools import takewhile

import pytest
from django.db import connection

from raftlog.exceptions import CommandFailed
from tests.apply.warehouse import commands
from tests.backends import postgresql
from tests.commands.caller import group_sizes
from tests.commands.conftest import caller, declare, leader

__all__ = ["caller", "declare", "leader"]
pytestmark = [pytest.mark.parametrize("leader", ["postgresql"], indirect=True), pytest.mark.postgresql]


@pytest.fixture
def other(leader):
    with postgresql.connect(connection.settings_dict) as made:
        yield made


def run_together(caller, *statements):
    return caller.together(*(caller.call(commands.run_sql, sql=sql) for sql in statements))


def test_a_command_under_another_role_gets_an_auto_increment_key_and_keeps_its_role(other):
    other.execute("GRANT USAGE ON SCHEMA public TO pg_monitor; GRANT ALL ON warehouse_item TO pg_monitor")
    assert commands.add_item_as.propose(role="pg_monitor") == [1, "pg_monitor"]


ADVISORY_LOCKS = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objid = 4711"


@pytest.mark.long("variants")
@pytest.mark.parametrize(
    ("change", "look"),
    [
        ("SET LOCAL ROLE pg_monitor", "SHOW role"),
        ("SET LOCAL work_mem = 77", "SHOW work_mem"),
        ("SET work_mem = 77", "SHOW work_mem"),
        ("SELECT set_config('work_mem', '77', true)", "SHOW work_mem"),
        ("SELECT set_config('work_mem', '77', false)", "SHOW work_mem"),
        ("DO $$ BEGIN SET work_mem = 77; END $$", "SHOW work_mem"),
        ("SELECT 1 FROM pg_advisory_xact_lock(4711)", ADVISORY_LOCKS),
        ("CREATE TEMP TABLE scratch (a int)", "SELECT to_regclass('scratch')::text"),
    ],
)
def test_what_a_call_changes_in_its_session_ends_with_it(caller, change, look):
    before, changed, after = run_together(caller, look, change, look)
    assert not isinstance(changed, str)
    assert after == before


def test_a_constraint_that_is_initially_immediate_is_so_for_each_call(caller, declare):
    commands.run_sql(sql="CREATE TABLE place (id int PRIMARY KEY, n int UNIQUE DEFERRABLE)")

    @declare
    def violate_and_repair():
        commands.run_sql(sql="INSERT INTO place VALUES (1, 1), (2, 1)")
        commands.run_sql(sql="DELETE FROM place")

    calls = caller.call(commands.get_or_add, name="nail"), caller.call(violate_and_repair)
    assert caller.together(*calls) == [True, "IntegrityError"]


def test_equal_notifications_are_merged_only_within_a_call(caller, other):
    other.execute("LISTEN work")
    run_together(caller, *["SELECT pg_notify('work', 'd'), pg_notify('work', 'd')"] * 2)
    with pytest.raises(Exception, match="cannot rewrite"):
        commands.run_sql.propose(sql="DO $$ BEGIN EXECUTE 'NOT' || 'IFY work, ''e'''; END $$")
    other.execute("NOTIFY work, '.'")
    with closing(other.notifies(timeout=60)) as received:
        assert "".join(takewhile(".".__ne__, (each.payload for each in received))) == "dd"


def test_a_group_stays_below_the_number_of_savepoints_that_the_server_caches(leader, caller):
    assert caller.together(*(caller.call(commands.get_or_add, name=str(n)) for n in range(40))) == [True] * 40
    assert group_sizes(leader) == [16, 16, 8]  # each call has an atomic() of its own


def test_a_statement_timeout_is_the_result_of_its_call(leader, declare):
    runs = []

    @declare
    def slow():
        runs.append(1)
        commands.run_sql(sql="SET LOCAL statement_timeout = 20")
        commands.run_sql(sql="SELECT pg_sleep(10)")

    with pytest.raises(CommandFailed, match="statement timeout"):
        slow.propose()
    assert runs == [1]
    assert commands.get_or_add.propose(name="nail")
