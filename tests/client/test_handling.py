"""One table gives each exception its HTTP status and its retry rule, and the middleware follows it (rule: retries)."""

import ast
import importlib
from pathlib import Path

import pytest
from django.test import Client, override_settings
from django.urls import path

import raftlog
from raftlog.client.effects import ATTEMPTS
from raftlog.client.handling import TABLE, Retry, handling_of
from raftlog.exceptions import PayloadTooLarge, RaftlogError
from raftlog.exceptions.database import TransactionNotProposed
from tests.architecture.source import statements
from tests.exception_examples import example_of

ROOT = Path(raftlog.__file__).parent
HANDLING = {name: handling for handling, names in TABLE.items() for name in names}
# Only nodes, subcommands and test tools raise these and their subclasses, so they never reach a view.
NOT_IN_VIEWS = {
    "ConcurrentChange",
    *("ApplyStopped", "InvalidEntry", "ProtocolViolation", "SnapshotError", "StorageError", "TransportError"),
    *("BackupError", "ChangeUnconfirmed", "NoSuchSnapshot", "ProcessTimeout", "RequestFailed", "SurvivorError"),
    *("TableRewritten", "WrongSignature"),
}


def fail(request):
    request.META["attempts"].append(None)
    raise example_of(request.META["kind"])


urlpatterns = [path("", fail)]


@pytest.fixture(scope="module")
def in_views():
    """Name -> module of each public exception that a view can meet. The source is read, so that none is overlooked."""
    classes = [
        (node.name, {ast.unparse(base).rpartition(".")[2] for base in node.bases}, file)
        for file in sorted(ROOT.rglob("*.py"))
        for node in statements(ast.parse(file.read_text()))
        if isinstance(node, ast.ClassDef) and not node.name.startswith("_")
    ]
    found = {"RaftlogError": ROOT / "exceptions.py", "OperationalError": None, "IntegrityError": None}
    while new := {
        name: file for name, bases, file in classes if bases & found.keys() and name not in {*found, *NOT_IN_VIEWS}
    }:
        found |= new
    return {name: ".".join(file.relative_to(ROOT.parent).with_suffix("").parts) for name, file in found.items() if file}


def test_each_exception_is_in_the_table_once(in_views):
    assert sorted(name for names in TABLE.values() for name in names) == sorted(in_views)


def test_the_documentation_shows_the_table():
    text = (ROOT.parent / "docs/reference/exceptions.md").read_text()
    assert [line for line in text.splitlines() if line.startswith("| `")] == [
        f"| {', '.join(f'`{name}`' for name in names)} | {handling.status} | {handling.retry.value.capitalize()} |"
        for handling, names in TABLE.items()
    ]


@pytest.mark.parametrize("middleware", ["ServiceUnavailableMiddleware", "RetryConflictsMiddleware"])
def test_the_middleware_follows_the_table(in_views, middleware, monkeypatch):
    monkeypatch.setattr("raftlog.client.retry.pause", lambda attempt: None)
    with override_settings(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], MIDDLEWARE=[f"raftlog.middleware.{middleware}"]):
        client = Client(raise_request_exception=False)
        for name, (status, retry) in HANDLING.items():
            kind, attempts = getattr(importlib.import_module(in_views[name]), name), []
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
