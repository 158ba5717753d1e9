"""The Log, its search and a comparison show no more than the model's own admin (rule: secrets)."""

import functools
import itertools
from types import SimpleNamespace

import pytest
from django import forms
from django.apps import apps
from django.contrib.auth.models import Group, Permission, User
from django.db import connection, models
from django.test.utils import isolate_apps

from demo_site.bank.models import Account, Note
from raftlog import Actor
from raftlog.apply.metadata.table_names import models_by_table
from raftlog.apply.transactions.write_set import Addition, Deletes, Inserts, Updates
from raftlog.operations.inspection.entries import Columns
from raftlog.raft.consensus.entries import SCHEMA
from tests.admin.comparisons import comparison_of, show_comparison
from tests.admin.log_pages import ACCOUNT, COLUMNS, NOTE, RAW, RELATION, USER, entry

HASH = b"h" * 16
CLERK = ["bank.view_account", "bank.view_note"]
TABLES = COLUMNS | {
    "bank_account": ["id", "name", "balance"],
    "bank_note": ["id", "account_id", "text"],
    "auth_group_permissions": ["id", "group_id", "permission_id"],
    "without_a_model": ["account_ptr_id", "perk"],
}


def own_accounts(self, request):
    return Account.objects.all() if request.user.is_superuser else Account.objects.filter(name__startswith="own")


def fail(self, request):
    raise AttributeError("the user has no team")


@pytest.fixture
def log(pages):
    pages.columns = lambda table, digest: Columns(TABLES[table], [0])
    for row in ([515151, "own-name", 737373], [626262, "other-name", 848484]):
        Account.objects.create(pk=row[0], name=row[1], balance=row[2], paid_in=0)
        pages.payloads.append(entry(Inserts(ACCOUNT, [row])))
    return pages


def revealed(log, *values, permissions=CLERK):
    """Return the values that a page shows, after checking that the search finds just those."""
    markup = "".join(log.markup(rest, permissions) for rest in ("", *(f"{n + 1}/" for n in range(log.last_index))))
    shown = [value for value in values if value in markup]
    assert [value for value in values if log.indices(f"q={value}", permissions)] == shown
    return shown


@pytest.mark.parametrize(
    "attributes",
    [
        {"get_queryset": own_accounts},
        {"has_view_permission": lambda self, request, obj=None: obj is None or obj.pk == 515151},
        {"get_object": lambda self, request, key, from_field=None: own_accounts(self, request).filter(pk=key).first()},
    ],
    ids=lambda attributes: next(iter(attributes)),
)
def test_a_row_that_the_admin_hides_is_neither_shown_nor_found(log, register, attributes):
    register(Account, **attributes)
    assert revealed(log, "own-name", "other-name", "626262") == ["own-name"]
    assert [log.indices(f"model=bank.account&object={key}", CLERK) for key in (515151, 626262)] == [[1], []]


class NameForm(forms.ModelForm):
    class Meta:
        fields = ["name"]


@pytest.mark.parametrize(
    "attributes",
    [
        {"fields": ["name"]},
        {"exclude": ["balance"]},
        {"fieldsets": [(None, {"fields": [("name", "paid_in")]})]},
        {"form": NameForm},
        {"get_exclude": lambda self, request, obj=None: ["balance"] if obj else []},
        {"get_fields": lambda self, request, obj=None: ["name"]},
    ],
    ids=lambda attributes: next(iter(attributes)),
)
def test_a_field_that_the_admin_leaves_out_is_neither_shown_nor_found(log, register, attributes):
    register(Account, **attributes)
    log.payloads.append(entry(Addition("bank_account", '"balance" = ?', [737373], 1, {"balance": 959595}, {})))
    assert revealed(log, "own-name", "737373", "959595") == ["own-name"]


def test_the_admin_is_asked_for_a_superuser_too(log, register):
    register(Account, exclude=["balance"])
    assert revealed(log, "own-name", "737373", permissions=None) == ["own-name"]


def test_earlier_values_and_deleted_rows_are_hidden_if_the_admin_tells_objects_apart(log, register):
    log.payloads += [
        entry(Updates(ACCOUNT, [1], [[515151, HASH, "earlier-name"]])),
        entry(Inserts(ACCOUNT, [[404040, "deleted-name", 0]]), Deletes(ACCOUNT, [[404040, HASH]])),
    ]
    past = ["earlier-name", "deleted-name", "404040"]
    register(Account, get_queryset=lambda self, request: Account.objects.order_by("balance"))
    assert revealed(log, *past) == past
    register(Account, get_queryset=own_accounts)
    assert revealed(log, *past) == []
    assert revealed(log, *past, permissions=None) == past


def test_an_admin_that_fails_shows_nothing(log, register):
    register(Account, get_queryset=fail)
    assert revealed(log, "own-name") == []


def test_only_a_superuser_sees_a_model_without_an_admin(log):
    log.payloads.append(entry(Inserts(NOTE, [[1, 515151, "a-note"]])))
    assert (revealed(log, "a-note"), revealed(log, "a-note", permissions=None)) == ([], ["a-note"])


def test_a_site_counts_only_if_it_is_served_and_admits_the_user(log, register):
    from django.contrib.admin import AdminSite

    log.payloads.append(entry(Inserts(NOTE, [[1, 515151, "a-note"]])))
    unserved, office = AdminSite("unserved"), AdminSite("office")
    unserved.register(Note)
    try:
        assert revealed(log, "a-note") == []
    finally:
        unserved.unregister(Note)
    register(Note, office)
    register(Account, office, get_queryset=own_accounts)
    assert revealed(log, "a-note", "other-name") == ["a-note"]
    office.has_permission = lambda request: False
    assert revealed(log, "a-note") == []


def test_an_inline_shows_its_rows_and_fields_of_a_visible_parent(log, register):
    from django.contrib import admin

    class Notes(admin.TabularInline):
        model = Note

        def get_queryset(self, request):
            return super().get_queryset(request).exclude(text="private-note")

    register(Account, get_queryset=own_accounts, inlines=[Notes])
    for row in ([1, 515151, "own-note"], [2, 515151, "private-note"], [3, 626262, "other-note"]):
        Note.objects.create(pk=row[0], account_id=row[1], text=row[2])
        log.payloads.append(entry(Inserts(NOTE, [row])))
    assert revealed(log, "own-note", "private-note", "other-note") == ["own-note"]
    Notes.exclude = ["text"]
    assert revealed(log, "own-note") == []


@pytest.fixture
def subclasses(log, monkeypatch):
    """A proxy and a child of Account. The site of the Log no longer has Account itself."""
    with isolate_apps("demo_site.bank"):

        class Client(Account):
            class Meta:
                app_label, proxy = "bank", True

        class Member(Account):
            perk = models.TextField()

            class Meta:
                app_label, db_table = "bank", "without_a_model"

    monkeypatch.setitem(models_by_table(), "without_a_model", Member)
    others = [model for model in apps.get_models() if model is not Account]
    monkeypatch.setattr(
        "raftlog.admin.row_access.apps", type("Apps", (), {"get_models": lambda: [*others, Client, Member]})
    )
    return Client, Member


def test_the_admin_of_a_proxy_is_asked(log, register, subclasses):
    register(subclasses[0], get_queryset=own_accounts)
    assert revealed(log, "own-name", "other-name", permissions=["bank.view_client"]) == ["own-name"]


def test_the_admin_of_a_child_decides_for_its_rows_in_the_parents_table(log, register, subclasses):
    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE without_a_model (account_ptr_id integer PRIMARY KEY, perk text)")
        cursor.execute("INSERT INTO without_a_model VALUES (515151, 'a-perk')")
    log.payloads.append(entry(Inserts(RAW, [[515151, "a-perk"]])))
    register(subclasses[1], exclude=["balance"])
    values = ("own-name", "a-perk", "737373", "other-name")
    assert revealed(log, *values, permissions=["bank.view_member"]) == ["own-name", "a-perk"]


def test_a_many_to_many_row_is_a_value_of_its_field(log, register):
    for key in (313131, 323232):
        Group.objects.create(pk=key, name=f"group {key % 10}")
        row = Group.permissions.through.objects.create(group_id=key, permission=Permission.objects.first())
        log.payloads.append(entry(Inserts(RELATION, [[row.pk, key, row.permission_id]])))

    def found():
        return [key for key in (313131, 323232) if log.indices(f"q={key}", ["auth.view_group"])]

    register(Group, get_queryset=lambda self, request: Group.objects.filter(pk=313131))
    assert found() == [313131]
    register(Group, fields=["name"])
    assert found() == []


def test_a_hidden_object_is_not_named_as_a_relation_or_as_an_actor(log, register):
    register(Note)
    register(Account, get_queryset=own_accounts)
    register(User, get_queryset=lambda self, request: User.objects.none())
    User.objects.create(pk=7, username="a-username")
    log.payloads.append(entry(Inserts(NOTE, [[1, 626262, "a-note"]]), actor=Actor("7")))
    permissions = [*CLERK, "auth.view_user", "raftlog.read_arguments"]
    assert revealed(log, "a-note", "other-name", "a-username", permissions=permissions) == ["a-note"]
    for query in ("actor=a-username", "actor=A-Username", "q=a-username"):
        assert log.indices(query, permissions) == []


def test_rows_beyond_the_limit_on_lookups_are_hidden_unless_they_are_asked_for(log, register, monkeypatch):
    monkeypatch.setattr("raftlog.admin.visible_rows.MAX_LOOKUPS", 1)
    register(Account, get_queryset=own_accounts)
    log.payloads[:] = [entry(Inserts(ACCOUNT, [[626262, "other-name", 0], [515151, "own-name", 0]]))]
    assert revealed(log, "own-name", "other-name") == []
    assert log.indices("model=bank.account&object=515151", CLERK) == [1]


@pytest.mark.parametrize(("query", "most_queries"), [("", 8), ("?q=own", 2 + 2 * 20 + 8), ("1/", 8)])
def test_the_queries_of_a_page_do_not_grow_with_the_rows(
    log, register, django_assert_max_num_queries, query, most_queries
):
    register(Account, get_queryset=own_accounts)
    register(Note, get_queryset=lambda self, request: Note.objects.exclude(text=""))
    accounts = Account.objects.bulk_create(
        Account(pk=key, name=f"own-{key}", balance=0, paid_in=0) for key in range(1, 601)
    )
    notes = Note.objects.bulk_create(Note(pk=each.pk, account=each, text="own") for each in accounts)
    log.payloads[:] = [
        entry(Inserts(NOTE, [[each.pk, each.pk, each.text] for each in batch]))
        for batch in itertools.batched(notes, 30)
    ]
    with django_assert_max_num_queries(most_queries):
        assert "own-1" in log.markup(query, CLERK)


def test_the_list_asks_the_admin_only_about_the_rows_that_it_shows(log, register):
    asked = set()
    register(Account, has_view_permission=lambda self, request, obj=None: obj is None or not asked.add(obj.pk))
    Account.objects.bulk_create(Account(pk=key, name=f"own-{key}", balance=0, paid_in=0) for key in range(1, 31))
    log.payloads[:] = [entry(Inserts(ACCOUNT, [[key, f"own-{key}", 0] for key in range(1, 31)]))]
    assert "own-3" in log.markup("", CLERK)
    assert asked == {1, 2, 3}


def test_a_comparison_shows_only_what_the_admin_shows(log, register, monkeypatch):
    register(Account, get_queryset=own_accounts, exclude=["balance"])
    rows = [
        {"key": [515151], "reference": {"name": "own-name", "balance": 737373}, "node": None},
        {"key": [626262], "reference": {"name": "other-name"}, "node": {"name": "other-copy"}},
        {"stale": "other-index"},
    ]
    since = {"index": 7, "exact": True}
    difference = {"node": "b", "table": "bank_account", "rows": rows, "cause": "unknown", "since": since}
    show_comparison(monkeypatch, comparison_of(difference))
    monkeypatch.setattr("tests.admin.log_pages.URL", "/admin/raftlog/cluster/consistency/")
    lines = str(log.get("", [*CLERK, "raftlog.run_digest"]).context_data["lines"])
    assert [value for value in ("own-name", "737373", "626262", "other-") if value in lines] == ["own-name"]


def test_djangos_own_user_admin_treats_all_users_alike(log, register, django_assert_num_queries, monkeypatch):
    from django.contrib.auth.admin import UserAdmin

    monkeypatch.setattr("raftlog.admin.visible_rows.MAX_LOOKUPS", 1)
    log.site.unregister(User)
    log.site.register(User, UserAdmin)
    users = User.objects.bulk_create(User(pk=key, username=f"name-{key}") for key in (1, 2))
    log.payloads[:] = [entry(Inserts(USER, [[user.pk, "", user.username] for user in users]))]
    with django_assert_num_queries(0):  # no row is looked up
        assert revealed(log, "name-1", "name-2", permissions=None) == ["name-1", "name-2"]

    @functools.wraps(UserAdmin.get_fieldsets)
    def get_fieldsets(self, request, obj=None):
        return [(None, {"fields": ["email" if obj.pk == 1 else "username"]})]

    register(User, get_fieldsets=get_fieldsets)
    assert revealed(log, "name-1", permissions=["auth.view_user"]) == []


def test_the_entries_of_a_child_include_changes_of_its_inherited_fields(log, register, subclasses, monkeypatch):
    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE without_a_model (account_ptr_id integer PRIMARY KEY, perk text)")
        cursor.execute("INSERT INTO without_a_model VALUES (515151, 'a-perk')")
    monkeypatch.setattr("raftlog.admin.log_filter.apps", SimpleNamespace(get_model=lambda label: subclasses[1]))
    register(subclasses[1])
    log.payloads += [
        entry(Updates(ACCOUNT, [1], [[515151, HASH, "renamed"]])),
        entry(Addition("bank_account", '"bank_account"."id" IN (?, ?)', [626262, 515151], 2, {"balance": 5}, {})),
        entry(Addition("bank_account", '"bank_account"."id" IN (?)', [626262], 1, {"balance": 515151}, {})),
    ]
    for permissions in (None, ["bank.view_member"]):
        assert log.indices("model=bank.member&object=515151", permissions) == [4, 3, 1]
    assert log.indices("model=bank.member&object=626262", ["bank.view_member"]) == []


@pytest.mark.parametrize(
    "condition",
    [
        "NOT (balance > ? AND id = ?)",
        "NOT (balance > ? AND id IN (?))",
        "((balance > ? AND id = ?) OR name IS NULL)",
        "(name IS NULL OR (balance > ? AND id = ?))",
        "(balance > ? AND id = ? + 1)",
    ],
)
def test_an_addition_belongs_to_no_object_that_its_condition_only_mentions(log, condition):
    log.payloads.append(entry(Addition("bank_account", condition, [0, 515151], 1, {"balance": 5}, {"name": "other"})))
    assert 3 not in log.indices("model=bank.account&object=515151", None)


@pytest.mark.parametrize("error", [AttributeError, RuntimeError, RecursionError])
def test_an_object_whose_name_fails_is_shown_by_its_key(log, monkeypatch, error):
    def name(self):
        raise error

    monkeypatch.setattr(Account, "__str__", name)
    monkeypatch.setattr(User, "get_username", name)
    User.objects.create(pk=7)
    log.payloads.append(entry(Inserts(NOTE, [[1, 626262, "a-note"]]), actor=Actor("7")))
    assert "Account: 626262 Text: a-note User 7" in log.rows()[0]
    assert "626262" in log.markup("3/")


def test_the_summary_of_a_schema_change_has_more_rows_than_are_listed(log, register):
    register(Account, get_queryset=own_accounts)
    deleted = Deletes(ACCOUNT, [[key, HASH] for key in (1, 2, 3, 626262, 515151)])
    log.payloads[:] = [entry(deleted, kind=SCHEMA)]
    markup = log.markup("?kind=schema", CLERK)
    assert ("515151" in markup, "626262" in markup) == (True, False)


def test_the_filter_by_object_does_not_match_a_hidden_column(log):
    log.columns = lambda table, digest: Columns(["code", "name", "balance"], [0], former=["code"])
    assert "515151" not in log.markup("", CLERK)
    assert log.indices("model=bank.account&object=515151", CLERK) == []


@pytest.mark.parametrize(
    ("key_field", "stored"),
    [
        (models.DecimalField(primary_key=True, max_digits=5, decimal_places=2), ["1.5", "2.5"]),
        (models.CharField(primary_key=True, max_length=5, db_collation="NOCASE"), ["ONE", "TWO"]),
    ],
    ids=["decimal", "collation"],
)
def test_a_row_is_found_although_the_log_spells_its_key_differently(log, register, monkeypatch, key_field, stored):
    """A superuser would otherwise see a hidden row, as if it had been deleted."""
    with isolate_apps("demo_site.bank"):

        class Rate(models.Model):
            key = key_field
            name = models.TextField()

            class Meta:
                app_label, db_table = "bank", "without_a_model"

            def __str__(self):
                return f"the {self.name}"

        class Payment(models.Model):  # noqa: DJ008  (only its column is shown)
            rate = models.ForeignKey(Rate, models.DO_NOTHING)

            class Meta:
                app_label, db_table = "bank", "bank_note"

    with connection.cursor() as cursor:
        cursor.execute(f"CREATE TABLE without_a_model (key {key_field.db_type(connection)} COLLATE NOCASE, name text)")
    rows = list(zip(stored, ["own-rate", "other-rate"], strict=True))
    Rate.objects.bulk_create(Rate(key.lower(), name) for key, name in rows)
    monkeypatch.setitem(models_by_table(), "without_a_model", Rate)
    monkeypatch.setattr("raftlog.admin.row_access.apps", SimpleNamespace(get_models=lambda: [Rate]))
    register(Rate, get_queryset=lambda self, request: Rate.objects.filter(name__startswith="own"))
    log.columns = lambda table, digest: Columns(["key", "name"], [0])
    log.payloads[:] = [entry(Inserts(RAW, [list(row) for row in rows]))]
    assert revealed(log, "own-rate", "other-rate", permissions=None) == ["own-rate"]

    monkeypatch.setitem(models_by_table(), "bank_note", Payment)
    log.columns = lambda table, digest: Columns(["id", "rate_id"], [0])
    log.payloads[:] = [entry(Inserts(NOTE, [list(row) for row in enumerate(stored)]))]
    markup = log.markup("", None)
    assert ("the own-rate" in markup, "other-rate" in markup) == (True, False)
