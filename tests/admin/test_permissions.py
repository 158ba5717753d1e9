"""Staff see a value on the cluster's pages only with the permission for it (rule: secrets)."""

import contextlib
from types import SimpleNamespace

import pytest

from raftlog.apply.transactions.results import ApplyResult, ApplyStatus, encode_apply_result
from raftlog.apply.transactions.write_set import (
    FORMAT,
    Deletes,
    Inserts,
    Statement,
    Updates,
    WriteSet,
    encode_write_set,
)
from raftlog.commands import codec
from raftlog.commands.failures import encode_failure
from raftlog.operations.inspection.entries import Columns
from raftlog.raft.consensus.entries import (
    COMMAND,
    HEADER_BYTES,
    TRANSACTION,
    EntryBatch,
    Run,
    client_payload,
    proposal_key,
)
from raftlog.raft.server.ports import APPLIED, FAILED
from tests.apply.log import group_of
from tests.management.raft.test_log import SESSION, START

TABLES = ["bank_account", "auth_group_permissions", "raftlog_idempotencykey", "without_a_model"]
STEPS = [
    Inserts(0, [[1, "an-insert"]]),
    Updates(0, [1], [[1, b"h" * 16, "an-update"]]),
    Deletes(0, [["a-key", b"h" * 16]]),
    Inserts(1, [[1, "a-relation"]]),
    Inserts(2, [[1, "a-response"]]),
    Inserts(3, [[1, "a-raw-row"]]),
    Statement("ALTER TABLE t ADD c text DEFAULT $$a-literal$$", []),
]
WRITE_SET = WriteSet(
    format=FORMAT, base=0, flags=0, tables=[(name, b"") for name in TABLES], steps=STEPS, read_tables=[], read_rows=[]
)
CALL = client_payload(COMMAND, b"c" * 16, 1, 0, codec.encode_command("shop.sign_up", {"form": {"seed": "an-argument"}}))
APPLIED_RESULT = encode_apply_result(ApplyResult(ApplyStatus.APPLIED))
REFUSAL = ApplyResult(ApplyStatus.REFUSED, "DataError: a-refusal")


# (kind, body, status, result)
LOG = [
    (TRANSACTION, encode_write_set(WRITE_SET), FAILED, encode_apply_result(REFUSAL)),
    (TRANSACTION, group_of(CALL, APPLIED, codec.encode("a-result"))[HEADER_BYTES:], APPLIED, APPLIED_RESULT),
    (
        TRANSACTION,
        group_of(CALL, FAILED, encode_failure(ValueError("a-failure")))[HEADER_BYTES:],
        APPLIED,
        APPLIED_RESULT,
    ),
]
ACCOUNTS = {"an-insert", "an-update", "a-key"}
ARGUMENTS = {"an-argument", "a-result", "a-failure", "a-response"}
VALUES = ACCOUNTS | ARGUMENTS | {"a-relation", "a-raw-row", "a-literal", "a-refusal"}


class Source:
    first_index, last_index, commit_index = 1, len(LOG), len(LOG)

    def read(self, first, last):
        payloads = [
            client_payload(kind=kind, session=SESSION, sequence=1, acknowledged_below=0, body=body)
            for kind, body, *_ in LOG[first - 1 : last]
        ]
        return EntryBatch(first, [Run(count=len(payloads), term=1, log_time=START if first > 1 else 0)], payloads)

    def close(self):
        pass


@pytest.fixture
def as_staff(with_admin, rf):
    def request(*permissions, is_superuser=False, **query):
        made = rf.get("/", query)
        made.user = SimpleNamespace(
            is_active=True, is_superuser=is_superuser, has_perm=lambda name: is_superuser or name in permissions
        )
        return made

    return request


@pytest.fixture
def log_page(with_admin, monkeypatch):
    """Return the entries that the Log page gives to its template."""
    from raftlog.admin import log

    outcomes = [
        (index, proposal_key(SESSION, 1), status, result) for index, (_, _, status, result) in enumerate(LOG, 1)
    ]
    columns = contextlib.nullcontext(lambda table, digest: Columns(["id", "seed"], [0]))
    monkeypatch.setattr(log, "NodeSource", lambda settings: Source())
    monkeypatch.setattr(log, "columns_of", lambda database: columns)
    monkeypatch.setattr(log, "ask", lambda *_, timeout: {"moments": [], "outcomes": outcomes})
    return lambda request: log.view(request, {}).context_data["entries"]


def values_in(entries):
    return {value for value in VALUES if value in str(entries)}


@pytest.mark.parametrize(
    ("permission", "expected"),
    [
        ("raftlog.view_log", set()),
        ("raftlog.view_idempotencykey", set()),
        ("bank.add_account", set()),
        ("bank.view_account", ACCOUNTS),
        ("bank.change_account", ACCOUNTS),
        ("auth.view_group", {"a-relation"}),
        ("raftlog.read_arguments", ARGUMENTS),
    ],
)
def test_the_log_page_shows_a_value_only_with_the_permission_for_it(log_page, as_staff, permission, expected):
    entries = log_page(as_staff(permission))
    assert values_in(entries) == expected
    assert "insert bank_account" in entries[-1]["line"]
    assert "ALTER TABLE …" in entries[-1]["line"]


def test_a_superuser_sees_every_value(log_page, as_staff):
    assert values_in(log_page(as_staff(is_superuser=True))) == VALUES


def test_a_search_does_not_confirm_a_value_that_is_hidden(log_page, as_staff):
    assert log_page(as_staff(text="an-insert")) == []
    assert len(log_page(as_staff("bank.view_account", text="an-insert"))) == 1


def test_a_model_admin_can_deny_what_the_permission_allows(log_page, as_staff):
    from django.contrib import admin

    from demo_site.bank.models import Account

    class Denying(admin.ModelAdmin):
        def has_view_permission(self, request, obj=None):
            return False

    site = admin.AdminSite("denying")
    site.register(Account, Denying)
    try:
        assert values_in(log_page(as_staff("bank.view_account"))) == set()
    finally:
        site.unregister(Account)


def test_the_first_entry_has_no_date(log_page, as_staff):
    entries = log_page(as_staff())
    assert (entries[0]["made_at"].timestamp(), entries[-1]["made_at"]) == (START / 1e6, None)


@pytest.mark.parametrize(
    ("permissions", "is_shown"),
    [
        (["raftlog.run_digest"], False),
        (["bank.view_account"], False),
        (["raftlog.run_digest", "bank.view_account"], True),
    ],
)
def test_the_consistency_page_shows_a_row_only_to_those_who_may_view_it(as_staff, monkeypatch, permissions, is_shown):
    from raftlog.admin import consistency

    row = {"key": [1], "reference": {"name": "sesame"}, "node": None}
    since = {"index": 7, "exact": True}
    difference = {"node": "b", "table": "bank_account", "rows": [row], "cause": "unknown", "since": since}
    found = {"differences": [difference], "reference": "a", "tables": {}, "majority": True}
    monkeypatch.setattr(consistency._comparison, "found", found)
    monkeypatch.setattr(consistency, "hashes", dict)
    lines = str(consistency.view(as_staff(*permissions), {}).context_data["lines"])
    assert "table bank_account" in lines
    assert ("sesame" in lines) == is_shown


@pytest.mark.django_db
def test_the_tables_of_locks_are_shown_only_to_those_who_may_view_them(as_staff):
    from django.apps import apps

    from raftlog.admin import sessions

    model = next(apps.get_app_config(sessions.LOCKS).get_models())
    assert sessions.locks(as_staff("raftlog.view_cluster"), "default") == []
    [(name, _, _)] = sessions.locks(as_staff(f"{sessions.LOCKS}.view_{model._meta.model_name}"), "default")
    assert name == model._meta.verbose_name_plural
