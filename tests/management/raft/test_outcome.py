"""`raft outcome` looks for a proposal's id or an idempotency key. Scripts can use its exit codes."""

import json

import pytest
from django.core.management.base import CommandError
from django.db import IntegrityError, OperationalError, connection

from raftlog.exceptions import CommandFailed, OutcomeUnknown, SessionExpired
from raftlog.management.raft import outcome
from raftlog.models import IdempotencyKey
from raftlog.state_machine.commands import codec, idempotency
from raftlog.state_machine.commands.idempotency_key import IdempotencyName
from tests.management.test_raft import raft
from tests.state_machine.conftest import sqlite_database


def asked(monkeypatch, *found):
    """Replace the search. It finds (result, error), or raises the only argument."""
    calls = []

    def find(proposal_id, timeout, *, key, scope):
        calls.append((proposal_id, timeout, key, scope))
        if len(found) == 1:
            raise found[0]
        return found

    monkeypatch.setattr(outcome, "find", find)
    return calls


@pytest.mark.parametrize(
    ("found", "code", "name"),
    [
        (({"made": b"\x01"}, None), 0, "applied"),
        ((OutcomeUnknown("not so far", "x:1"),), 2, "unknown"),
        ((SessionExpired("it was acknowledged"),), 3, "forgotten"),
        ((None, CommandFailed("ValueError", "no")), 4, "failed"),
        ((None, ValueError("a class that the command declares")), 4, "failed"),
        ((None, IntegrityError("taken")), 4, "failed"),
    ],
)
def test_each_outcome_has_its_exit_code(monkeypatch, found, code, name):
    calls = asked(monkeypatch, *found)
    assert raft("outcome", "x:1", "--timeout", "3")[0] == code
    ended, printed = raft("outcome", "--key", "k", "--scope", "ann", "--json")
    assert (ended, json.loads(printed)["outcome"]) == (code, name)
    assert calls == [("x:1", 3.0, "", ""), ("", 0.0, "k", "ann")]


def test_a_database_that_cannot_be_asked_is_no_outcome(monkeypatch):
    asked(monkeypatch, OperationalError("disk I/O error"))
    with pytest.raises(CommandError, match="disk I/O error") as refused:
        raft("outcome", "x:1")
    assert refused.value.returncode == 1


@pytest.mark.parametrize("arguments", [("nonsense",), (), ("x:1", "--key", "k"), ("x:1", "--scope", "s")])
def test_wrong_arguments_are_refused(arguments):
    with pytest.raises(CommandError):
        raft("outcome", *arguments)


def test_an_outcome_is_found_by_its_idempotency_key(tmp_path, django_db_blocker):
    with django_db_blocker.unblock(), sqlite_database(tmp_path):
        with connection.schema_editor() as editor:
            editor.create_model(IdempotencyKey)
        keyed = IdempotencyName("ann", "k").asking("x")
        idempotency.record("default", keyed, None, index=7, log_time=1, result=codec.encode([1, "a"]))
        assert raft("outcome", "--key", "k", "--scope", "ann") == (0, "applied: [1, 'a']\n")
        code, printed = raft("outcome", "--key", "k")
        assert code == 2
        assert "has not yet applied anything with this key" in printed
