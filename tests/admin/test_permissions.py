"""Staff see a value on the cluster's pages only with the permission for it (rule: secrets)."""

from types import SimpleNamespace

import pytest
from django.contrib.auth.models import User
from django.core.exceptions import PermissionDenied

from raftlog import Actor
from raftlog.apply.failures import Failure
from raftlog.apply.transactions.results import ApplyResult, ApplyStatus, encode_apply_result
from raftlog.apply.transactions.write_set import Deletes, Inserts, Statement, Updates
from raftlog.raft.consensus.entries import proposal_key
from raftlog.raft.server.ports import FAILED
from tests.admin.comparisons import comparison_of, show_comparison
from tests.admin.log_pages import ACCOUNT, KEY, RAW, RELATION, call, entry
from tests.management.raft.log_output import SESSION
from tests.marks import exhaustive

STEPS = [
    Inserts(ACCOUNT, [[1, "an-insert"]]),
    Updates(ACCOUNT, [1], [[1, b"h" * 16, "an-update"]]),
    Deletes(ACCOUNT, [[424242, b"h" * 16]]),
    Inserts(RELATION, [[1, "a-relation"]]),
    Inserts(KEY, [["a-key-row", b"its result is hidden from everybody"]]),
    Inserts(RAW, [[1, "a-raw-row"]]),
    Statement("ALTER TABLE t ADD c text DEFAULT $$a-literal$$", []),
]
LOG = [
    entry(*STEPS, actor=Actor("717171", "a-request")),
    call("shop.sign_up", {"form": {"seed": "an-argument"}}, result="a-result", actor=Actor("a-caller")),
    call("shop.sign_up", {}, result=Failure("builtins.ValueError", "a-failure", "a-traceback")),
]
REFUSAL = ApplyResult(ApplyStatus.REFUSED, "DataError: a-refusal")
ACCOUNTS = {"an-insert", "an-update", "424242"}
OUTCOMES = {"a-result", "a-failure", "a-traceback"}
ARGUMENTS = {"an-argument", "a-key-row", "717171", "a-request", "a-caller"}
VALUES = ACCOUNTS | ARGUMENTS | OUTCOMES | {"a-relation", "a-raw-row", "a-literal", "a-refusal", "a-username"}


@pytest.fixture
def as_staff(with_admin, rf):
    def request(*permissions, is_superuser=False, **query):
        made = rf.get("/", query)
        made.user = SimpleNamespace(
            is_active=True,
            is_staff=True,
            is_superuser=is_superuser,
            has_perm=lambda name: is_superuser or name in permissions,
        )
        return made

    return request


@pytest.fixture
def log(pages):
    User.objects.create(pk=717171, username="a-username")
    pages.payloads += LOG
    pages.rejected[1] = "refused"
    pages.remembered.append((1, proposal_key(SESSION, 1), FAILED, encode_apply_result(REFUSAL)))
    return pages


def values_shown(log, permissions):
    """The values on the Log page and on the pages of all entries."""
    markup = "".join(log.markup(rest, permissions) for rest in ("?kind=all", "1/", "2/", "3/"))
    return {value for value in VALUES if value in markup}


@pytest.mark.parametrize(
    ("permission", "expected"),
    [
        ("raftlog.view_log", set()),
        ("raftlog.view_idempotencykey", set()),
        *exhaustive(
            ("bank.add_account", set()),
            ("bank.view_account", ACCOUNTS),
            ("bank.change_account", ACCOUNTS),
            ("auth.view_group", {"a-relation"}),
            ("raftlog.read_arguments", ARGUMENTS),
            ("auth.view_user", set()),
            ("raftlog.read_arguments auth.view_user", ARGUMENTS | {"a-username"}),
        ),
    ],
)
def test_the_log_pages_show_a_value_only_with_the_permission_for_it(log, permission, expected):
    assert values_shown(log, permission.split()) == expected
    assert "ALTER TABLE …" in log.markup("1/", permission.split())


def test_a_superuser_sees_every_value(log):
    assert values_shown(log, None) == VALUES


@pytest.mark.parametrize("rest", ["", "1/"])
def test_the_log_pages_require_both_of_their_permissions(log, rest):
    for permission in ("raftlog.view_cluster", "raftlog.view_log"):
        with pytest.raises(PermissionDenied):
            log.get_with(rest, [permission, "raftlog.read_arguments"])


def test_a_search_or_a_filter_does_not_confirm_a_value_that_is_hidden(log):
    required = {
        "q=an-insert": ["bank.view_account"],
        "model=bank.account&object=424242": ["bank.view_account"],
        "q=an-argument": ["raftlog.read_arguments"],
        "q=a-request": ["raftlog.read_arguments"],
        "actor=717171": ["raftlog.read_arguments"],
        "actor=a-username": ["raftlog.read_arguments", "auth.view_user"],
    }
    for query, permissions in required.items():
        assert len(log.indices(query, permissions)) == 1, query
        assert log.indices(query, ["raftlog.view_log", *permissions[:-1]]) == [], query


def test_a_model_admin_can_deny_what_the_permission_allows(log):
    from django.contrib import admin

    from demo_site.bank.models import Account

    class Denying(admin.ModelAdmin):
        def has_view_permission(self, request, obj=None):
            return False

    site = admin.AdminSite("denying")
    site.register(Account, Denying)
    try:
        assert values_shown(log, ["bank.view_account"]) == set()
    finally:
        site.unregister(Account)


@pytest.mark.parametrize(
    ("permissions", "is_shown"),
    [
        (["raftlog.run_digest"], False),
        (["bank.view_account"], False),
        (["raftlog.run_digest", "bank.view_account"], True),
    ],
)
@pytest.mark.usefixtures("pages")
def test_the_consistency_page_shows_a_row_only_to_those_who_may_view_it(as_staff, monkeypatch, permissions, is_shown):
    from raftlog.admin import consistency

    row = {"key": [1], "reference": {"name": "sesame"}, "node": None}
    since = {"index": 7, "exact": True}
    difference = {"node": "b", "table": "bank_account", "rows": [row], "cause": "unknown", "since": since}
    show_comparison(monkeypatch, comparison_of(difference))
    lines = str(consistency.view(as_staff(*permissions), {}).context_data["lines"])
    assert "table bank_account" in lines
    assert ("sesame" in lines) == is_shown


@pytest.mark.django_db
@pytest.mark.parts
def test_the_tables_of_locks_are_shown_only_to_those_who_may_view_them(as_staff):
    from django.apps import apps

    from raftlog.admin import sessions

    model = next(apps.get_app_config("raftlog_locks").get_models())
    assert sessions.app_tables(as_staff("raftlog.view_cluster"), "default") == []
    [(name, _, _)] = sessions.app_tables(as_staff(f"raftlog_locks.view_{model._meta.model_name}"), "default")
    assert name == model._meta.verbose_name_plural
