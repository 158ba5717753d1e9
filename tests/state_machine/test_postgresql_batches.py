"""On PostgreSQL an entry does the same in every batch: no role and no shape of a table comes from its neighbours."""

from contextlib import closing
from itertools import takewhile

import pytest
from django.db import connection

from raftlog.consensus.entries import TRANSACTION, client_payload
from raftlog.runtime.ports import APPLIED, FAILED
from raftlog.state_machine.apply import DatabaseStateMachine
from raftlog.state_machine.transactions.write_set import FORMAT, Inserts, Notifications, WriteSet, encode_write_set
from tests.state_machine.log import apply_all, opened, value_or_failure
from tests.state_machine.metadata.test_applied import FIRST, ITEM, SESSION, replicated, rows, transaction
from tests.state_machine.warehouse import commands


@pytest.fixture(autouse=True)
def unblocked(django_db_blocker):
    with django_db_blocker.unblock():
        yield


@pytest.fixture
def log():
    made = opened()
    made.payloads += made.payloads[1:2] * (FIRST - 4)
    return made


def applied(log, sizes=()):
    with closing(DatabaseStateMachine()) as machine:
        machine.stop()  # so an error of the database is raised, and not waited out
        return apply_all(machine, log.payloads, sizes)


def test_a_command_under_another_role_gets_an_automatic_key_and_keeps_its_role(tmp_path, log):
    log.add(commands.add_item_as, role="pg_monitor")
    with replicated("postgresql", tmp_path) as other:
        other.execute(f"GRANT USAGE ON SCHEMA public TO pg_monitor; GRANT ALL ON {ITEM} TO pg_monitor")
        assert value_or_failure(applied(log)[-1]) == [1, "pg_monitor"]


def test_a_command_after_a_transaction_of_its_batch_has_the_role_of_the_connection(tmp_path, log):
    with replicated("postgresql", tmp_path) as other:
        with connection.local_transaction.internal():
            log.raw(transaction(1, Inserts(0, [[1, "a", 0]]), base=FIRST - 1))
        log.add(commands.run_sql, sequence=2, sql="SELECT current_setting('role')")
        connection.close()
        connection.settings_dict["OPTIONS"]["assume_role"] = other.info.user
        assert value_or_failure(applied(log)[-1]) == [other.info.user]


def test_a_batch_that_is_run_again_forgets_the_schema_that_its_command_made(tmp_path, log):
    log.add(commands.add_row, table="shelf", row={"id": 1, "code": "a"})
    log.add(commands.run_sql, sql="ALTER TABLE warehouse_shelf RENAME TO rack")
    log.add(commands.fail, kind="value")
    log.add(commands.run_sql, sql="ALTER TABLE rack RENAME TO warehouse_shelf")
    found = []
    for sizes in ([1] * len(log.payloads), []):
        with replicated("postgresql", tmp_path) as other:
            assert [outcome.status for outcome in applied(log, sizes)[-4:]] == [APPLIED, APPLIED, FAILED, APPLIED]
            found.append(rows(other))
    assert found[0] == found[1]


def test_a_copy_after_a_transaction_of_its_batch_does_what_it_does_alone(tmp_path, log):
    found = []
    for sizes in ([FIRST], []):
        with replicated("postgresql", tmp_path) as other:
            del log.payloads[FIRST - 1 :]
            with connection.local_transaction.internal():
                log.raw(transaction(1, Inserts(0, [[1, "a", 0]]), base=FIRST - 1))
            log.add(commands.copy_item, sequence=2)
            assert applied(log, sizes)[-1].status == APPLIED
            found.append(rows(other))
    assert found[0] == found[1]


def test_a_local_role_ends_with_its_command(tmp_path, log):
    log.add(commands.run_sql, sql="SET LOCAL ROLE pg_monitor")
    log.add(commands.run_sql, sql="SELECT current_setting('role')")
    with replicated("postgresql", tmp_path):
        assert value_or_failure(applied(log)[-1]) == ["none"]


def test_equal_notifications_of_different_entries_are_not_folded(tmp_path, log):
    with replicated("postgresql", tmp_path) as other:
        other.execute("LISTEN work")
        for number, payloads in enumerate(["ab", "c", "bd"], 1):
            write_set = WriteSet(FORMAT, 0, 0, [], [Notifications([("work", each) for each in payloads])], [], [])
            log.raw(client_payload(TRANSACTION, SESSION, number, 0, encode_write_set(write_set)))
        for number in (4, 5):
            log.add(commands.run_sql, sequence=number, sql="SELECT pg_notify('work', 'd'), pg_notify('work', 'd')")
        for number in (6, 7):  # these cannot be rewritten
            log.add(commands.run_sql, sequence=number, sql="DO $$ BEGIN EXECUTE 'NOT' || 'IFY work, ''e'''; END $$")
        assert {outcome.status for outcome in applied(log, [FIRST + 2])} == {APPLIED}
        other.execute("NOTIFY work, '.'")
        with closing(other.notifies(timeout=60)) as received:
            assert "".join(takewhile(".".__ne__, (each.payload for each in received))) == "abcbdddee"
