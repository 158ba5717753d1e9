"""The state machine reports its health to other threads, also between batches."""

import errno
import os
import sqlite3
from contextlib import closing
from unittest.mock import Mock, PropertyMock, patch

import pytest
from django.db import OperationalError

from raftlog.apply.state_machine import DatabaseStateMachine
from tests.apply.machines import new_machine


@pytest.fixture
def machine(replicated_sqlite):
    with replicated_sqlite(), closing(new_machine("default")) as made:
        yield made


def fail_a_check(machine):
    with patch.object(machine, "_open", side_effect=OperationalError("gone")):
        machine.notice_other_writers()
    assert (machine.healthy, machine.last_error) == (False, "OperationalError: gone")


def test_a_successful_check_for_other_writers_clears_the_error_of_failed_ones(machine):
    fail_a_check(machine)
    fail_a_check(machine)
    machine.notice_other_writers()
    assert (machine.healthy, machine.last_error) == (True, "")


def test_a_successful_check_clears_no_other_error(machine):
    fail_a_check(machine)
    machine._unhealthy("entry 7")
    machine.notice_other_writers()
    assert machine.last_error == "entry 7"
    fail_a_check(machine)
    machine.notice_other_writers()
    assert not machine.healthy


def driver_error(**attributes):
    cause = Exception("in another language")
    vars(cause).update(attributes)
    return cause


@pytest.mark.parametrize(
    ("cause", "code"),
    [
        (driver_error(sqlite_errorcode=sqlite3.SQLITE_FULL), "database_full"),
        (driver_error(sqlstate="53100"), "database_full"),
        (Exception(f"could not extend file: {os.strerror(errno.EDQUOT)}"), "database_full"),
        (driver_error(sqlite_errorcode=sqlite3.SQLITE_CORRUPT), "database_damaged"),
        (driver_error(sqlstate="XX001"), "database_damaged"),
        (driver_error(sqlite_errorcode=sqlite3.SQLITE_BUSY), "apply_fails"),
    ],
)
def test_the_error_of_the_database_decides_the_code_of_the_problem(machine, cause, code):
    error = OperationalError(*cause.args)
    error.__cause__ = cause
    with patch.object(machine, "_open", side_effect=error):
        machine.notice_other_writers()
    assert machine.problem.code == code


def test_waits_for_answers_though_the_connection_is_closed_meanwhile():
    machine, database = Mock(), Mock()
    type(machine)._database = PropertyMock(side_effect=[database, None])
    assert DatabaseStateMachine.waits_for(machine) is database.transactions.waits_for()
