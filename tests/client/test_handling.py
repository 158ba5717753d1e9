"""Each exception has an HTTP status and a retry rule, which the middleware follows (rule: retries)."""

import ast
import importlib
import re
from pathlib import Path

import pytest
from django.test import Client, override_settings
from django.urls import path

import raftlog
from raftlog.client.effects import ATTEMPTS, Effects, proposing
from raftlog.client.handling import Handling, Retry, handling_of
from raftlog.exceptions import PayloadTooLarge, RaftlogError
from raftlog.exceptions.database import TransactionNotProposed
from tests.architecture.source import statements
from tests.exception_examples import example_of

ROOT = Path(raftlog.__file__).parent
TABLE = {
    Handling(503, Retry.AUTOMATIC): ("PrimaryLost", "WriteLockLost"),
    Handling(500, Retry.AUTOMATIC): ("StaleGroup", "TransactionConflict", "UniqueConflict"),
    Handling(503, Retry.SAFE): (
        "NotProposed",
        "TransactionNotProposed",
        "NoLeader",
        "NotLeader",
        "Overloaded",
        "LeaderBusy",
        "WriteLockHeld",
        "CommandBlocked",
        "NodeUnavailable",
        "NodeOfOtherDatabase",
        "OtherProcessIsNode",
        "NodeSilent",
        "NodeOffLimits",
        "ReadNotConfirmed",
        "TooStale",
        "DatabaseMissing",
    ),
    Handling(500, Retry.SAFE): ("RetryableError", "DatabaseLocked", "DatabaseReplaced", "LockNotAcquired"),
    Handling(503, Retry.CHECK_FIRST): ("OutcomeUnknown", "TransactionOutcomeUnknown"),
    Handling(500, Retry.CHECK_FIRST): ("SessionExpired",),
    Handling(500, Retry.NEVER): (
        "PermanentError",
        "NotReplicable",
        "SchemaChanged",
        "PayloadTooLarge",
        "TransactionTooLarge",
        "CommandNotSupported",
        "CommandFailed",
        "CommandTimedOut",
        "CommandCrashed",
        "NotMigrated",
        "IdempotencyKeyReused",
        "InsideTransaction",
        "InvalidArguments",
        "CannotEncode",
        "ChangeFeedOff",
        "HistoryUnavailable",
        "LockLost",
        "StaleToken",
    ),
}
HANDLING = {name: handling for handling, names in TABLE.items() for name in names}
# Only nodes, subcommands and test tools raise these and their subclasses, so they never reach a view.
NOT_IN_VIEWS = {
    "ConfigurationChangeRefused",
    *("ApplyStopped", "InvalidEntry", "ProtocolViolation", "SnapshotError", "StorageError", "TransportError"),
    *("ChangeUnconfirmed", "ProcessTimeout", "RecoveryError", "RequestFailed", "SurvivorError"),
    *("CheckFailed", "NoLog", "TableRewritten", "WrongSignature"),
}


def fail(request):
    request.META["attempts"].append(None)
    raise example_of(request.META["kind"])


urlpatterns = [path("", fail)]


@pytest.fixture(scope="module")
def in_views():
    """Name -> module of each exception that a view can meet. The source is read, so that none is overlooked."""
    classes = [
        (node.name, {ast.unparse(base).rpartition(".")[2] for base in node.bases}, file)
        for file in sorted(ROOT.rglob("*.py"))
        for node in statements(ast.parse(file.read_text()))
        if isinstance(node, ast.ClassDef) and not node.name.startswith("_")
    ]
    found = {"RaftlogError": None, "OperationalError": None, "IntegrityError": None}
    while new := {
        name: file for name, bases, file in classes if bases & found.keys() and name not in {*found, *NOT_IN_VIEWS}
    }:
        found |= new
    del found["NotInLog"]  # like RaftlogError, only a base class
    return {name: ".".join(file.relative_to(ROOT.parent).with_suffix("").parts) for name, file in found.items() if file}


@pytest.mark.slow
def test_each_exception_is_in_the_table_once(in_views):
    assert sorted(name for names in TABLE.values() for name in names) == sorted(in_views)


def test_each_exception_has_the_one_base_class_that_its_retry_rule_needs(in_views):
    bases = {
        Retry.AUTOMATIC: raftlog.exceptions.RetryableError,
        Retry.SAFE: raftlog.exceptions.RetryableError,
        Retry.CHECK_FIRST: raftlog.exceptions.OutcomeUnknown,
        Retry.NEVER: raftlog.exceptions.PermanentError,
    }
    for name, module in in_views.items():
        kind = getattr(importlib.import_module(module), name)
        assert set(kind.__mro__) & set(bases.values()) == {bases[HANDLING[name].retry]}, name
        assert handling_of(example_of(kind)) == HANDLING[name], name


def test_the_documentation_gives_the_statuses():
    text = (ROOT.parent / "docs/reference/exceptions.md").read_text()
    rows = re.findall(r"^\| (`.*) \| (50\d) \|$", text, re.M)
    documented = {name: int(status) for names, status in rows for name in re.findall(r"`(\w+)`", names)}
    for name in HANDLING.keys() & raftlog.exceptions.__all__:
        nearest = next(
            base.__name__ for base in getattr(raftlog.exceptions, name).__mro__ if base.__name__ in documented
        )
        assert documented[nearest] == HANDLING[name].status, name


@pytest.mark.parametrize("kind", [raftlog.exceptions.PayloadTooLarge, raftlog.exceptions.CommandNotSupported])
def test_a_permanent_refusal_does_not_count_as_an_effect(kind):
    with Effects() as effects, pytest.raises(kind) as caught, proposing():
        raise kind("refused")
    assert (effects.count, effects.failure) == (0, caught.value)


@pytest.mark.parametrize("middleware", ["ServiceUnavailableMiddleware", "RetryConflictsMiddleware"])
def test_the_middleware_follows_the_table(in_views, middleware, monkeypatch):
    monkeypatch.setattr("raftlog.client.retry.pause", lambda attempt: None)
    with override_settings(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], MIDDLEWARE=[f"raftlog.middleware.{middleware}"]):
        client = Client(raise_request_exception=False)
        for name, module in in_views.items():
            status, retry = HANDLING[name]
            kind, attempts = getattr(importlib.import_module(module), name), []
            assert issubclass(kind, RaftlogError)
            assert client.get("/", kind=kind, attempts=attempts).status_code == status, name
            is_retried = retry is Retry.AUTOMATIC and middleware == "RetryConflictsMiddleware"
            assert len(attempts) == (ATTEMPTS if is_retried else 1), name
            after_post = 500 if retry is Retry.CHECK_FIRST else status
            assert client.post("/", kind=kind, attempts=[]).status_code == after_post, name


def test_a_query_that_was_not_proposed_is_handled_as_its_reason_is():
    error = TransactionNotProposed("nothing was done")
    error.__cause__ = PayloadTooLarge()
    assert handling_of(error) == (500, Retry.NEVER)
