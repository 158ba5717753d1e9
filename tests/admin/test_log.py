"""The page "Log" words each command and transaction and filters them, and an entry has a page of its own."""

import datetime
import uuid

import pytest
from django.contrib.auth.models import User
from django.db import models
from django.http import Http404
from msgspec.structs import replace

from demo_site.bank.models import Account, Note
from raftlog import Actor
from raftlog.admin import log_values
from raftlog.apply.failures import Failure
from raftlog.apply.transactions.write_set import Addition, Deletes, EndOfCall, Inserts, Statement, Updates
from raftlog.operations.inspection.entries import Columns
from raftlog.raft.consensus.entries import NO_OP_PAYLOAD, SCHEMA
from tests.admin.log_pages import ACCOUNT, DJANGO_SESSION, KEY, NOTE, URL, USER, call, entry, record, text_of

ADA, BOB = Actor("7", "request-1"), Actor("8", "request-2")
TOKEN = uuid.UUID(int=0x4142 << 100)
HASH = b"h" * 16
TRACEBACK = Failure("builtins.KeyError", "'<x>'", 'Traceback\n  File "bank/commands.py", line 9\nKeyError: <x>')


@pytest.fixture
def bank(pages):
    User.objects.create(pk=7, username="ada")
    pages.payloads += [
        NO_OP_PAYLOAD,
        entry(Statement("CREATE TABLE bank_note (id)", []), kind=SCHEMA),
        call("bank.open_account", {"name": "Émile"}, Inserts(ACCOUNT, [[300, "Émile"]]), result=300, actor=ADA),
        entry(Updates(ACCOUNT, [1], [[300, HASH, "Zoe"], [2, HASH, "Max"]]), Deletes(NOTE, [[300, HASH]]), actor=BOB),
        call("bank.transfer", {"amount": 2, "ids": (TOKEN,)}, result=TRACEBACK, actor=BOB),
        entry(Addition("bank_account", '"bank_account"."id" = ?', [2], 1, {"balance": 5}, {})),
        entry(Inserts(DJANGO_SESSION, [["key", "data"]]), actor=ADA),
        call("raftlog_locks.renew", {}),
        call("bank.pay_in", {}, session=bytes(16), actor=ADA),
    ]
    pages.rejected[6] = "conflict"
    return pages


@pytest.mark.parts
def test_each_command_and_transaction_has_a_sentence_with_its_actor_and_outcome(bank):
    rows = [row.removesuffix(" 2025-12-31 18:00:00 -0600") for row in bank.rows()]
    assert rows[0] == "9 scheduled bank.pay_in() ada Succeeded"
    assert rows[1] == "6 Changed account 2. Balance: +5 – Rejected (conflict)"
    assert rows[2].endswith("raised KeyError: '<x>' User 8 Failed")
    assert rows[3:] == [
        "4 Changed accounts 300 and 2 and deleted note 300. Account 300 Name: Zoe Account 2 Name: Max User 8 Succeeded",
        "3 bank.open_account(name='Émile') returned 300 Added account 300. Name: Émile ada Succeeded",
    ]
    assert "<x>" not in bank.markup() + bank.markup("5/")


@pytest.mark.parts
def test_each_filter_selects_its_entries(bank):
    expected = {
        "kind=all": [9, 8, 7, 6, 5, 4, 3, 2, 1],
        "kind=command": [9, 5, 3],
        "kind=transaction": [6, 4],
        "kind=schema": [2],
        "outcome=succeeded": [9, 4, 3],
        "outcome=failed": [5],
        "outcome=rejected": [6],
        "command=bank.transfer": [5],
        "command=raftlog_locks.renew": [8],
        "actor=8": [5, 4],
        "actor=ada": [9, 3],
        "actor=ADA": [9, 3],
        "q=Ada": [9, 3],
        "actor=nobody": [],
        "model=bank.account": [6, 4, 3],
        "model=bank.account&object=300": [4, 3],
        "model=bank.account&object=2": [6, 4],
        "model=bank.note&object=2": [],
        "model=bank.account&actor=8&before=8": [4],
        "before=4": [4, 3],
    }
    assert {query: bank.indices(query) for query in expected} == expected


@pytest.mark.parametrize("permissions", [None, ["raftlog.read_arguments", "bank.view_account", "bank.view_note"]])
def test_the_search_finds_the_same_with_and_without_its_shortcut(bank, permissions):
    expected = {
        "ZOE": [4],
        "éMILE": [3],
        "300": [4, 3],
        "30": [],
        "300 open_": [3],
        "request-2": [5, 4],
        "bank_note": [4],
        "keyerror": [5],
        str(TOKEN): [5],
    }
    assert {text: bank.indices(f"q={text}", permissions) for text in expected} == expected


def test_a_search_finds_a_float_and_a_quoted_phrase(pages):
    values = [{"amount": 12.5, "memo": "first try"}, {"amount": 12, "memo": "try first"}]
    pages.payloads += [call("shop.note", each) for each in values]
    expected = {"12.5": [1], '"first try"': [1], "'try first' 12": [2], "first try": [2, 1], '""': [2, 1]}
    assert {text: pages.indices(f"q={text}") for text in expected} == expected


def test_a_search_takes_text_and_no_pattern(pages):
    """This regular expression would hold the interpreter's lock for years. The node would stand still."""
    pages.payloads += [call("shop.note", {"text": "a" * 40 + "!"}), call("shop.note", {"text": "(A+)+$"})]
    assert pages.indices("q=(a%2B)%2B$") == [2]


@pytest.mark.parametrize("query", ["model=no.such", "object=3", "model=bank.account&object=x", "kind=x", "before=0"])
def test_a_wrong_filter_is_reported(bank, query):
    response = bank.get(f"?{query}")
    assert (response.status_code, b"errornote" in response.content) == (400, True)


def test_the_sidebar_keeps_the_other_filters_and_starts_at_the_newest_entry(bank):
    markup = bank.markup("?model=bank.account&object=2&before=8")
    assert 'href="?model=bank.account&amp;object=2&amp;outcome=failed"' in markup
    assert 'href="?model=bank.note"' in markup


def test_pages_follow_each_other_without_a_gap(pages):
    pages.payloads += [call("shop.buy", {})] * 60
    assert pages.indices() == list(range(60, 10, -1))
    assert 'href="?before=10"' in pages.markup()
    assert pages.indices("before=10") == list(range(10, 0, -1))
    assert 'rel="next"' not in pages.markup("?before=10")


def test_a_search_that_runs_out_of_time_says_where_to_continue(bank, monkeypatch):
    monkeypatch.setattr("raftlog.admin.log.SEARCH_TIME", -1)
    markup = bank.markup("?q=nowhere")
    assert "Searched back to entry 9 so far" in markup
    assert 'href="?q=nowhere&amp;before=8"' in markup
    assert "Nothing matches" not in markup


def test_the_page_of_a_call_has_its_arguments_result_and_rows(bank):
    markup = bank.markup("3/")
    for text in ("Actor ada", "Request ID request-1", "Arguments name 'Émile'", "Result 300", "Log Entry 3"):
        assert text in text_of(markup)
    assert bank.rows("3/") == ["Added Account 300 Name Émile All changes"]
    for url in (
        "/admin/bank/account/300/change/",
        "/admin/auth/user/7/change/",
        f"{URL}?model=bank.account&amp;object=300",
    ):
        assert f'href="{url}"' in markup
    assert 'File "bank/commands.py", line 9' in text_of(bank.markup("5/"))


def test_every_kind_of_entry_has_a_page(bank):
    assert "No-op" in bank.markup("1/")
    assert "CREATE TABLE bank_note" in bank.markup("2/")
    assert bank.rows("4/")[-1] == "Deleted Note 300 – All changes"
    assert "Nothing in this entry took effect" in bank.markup("6/")
    for rest in ("10/", "0/", "3/?call=1"):
        with pytest.raises(Http404):
            bank.get(rest)


def test_each_call_of_a_group_has_its_own_row_and_page(pages):
    calls = [record("shop.one", {}), record("shop.two", {}), replace(record("shop.two", {}), is_repeat=True)]
    steps = [Inserts(NOTE, [[1, "first"]]), EndOfCall(0), Inserts(NOTE, [[2, "second"]]), EndOfCall(1)]
    pages.payloads.append(entry(*steps, calls=calls))
    assert f'href="{URL}1/?call=1"' in pages.markup()
    assert "Not run again" in pages.rows()[0]
    assert pages.rows("1/") == ["Added Note 1 Text first All changes"]
    assert pages.rows("1/?call=1") == ["Added Note 2 Text second All changes"]


def test_a_large_entry_is_cut_and_names_the_command_that_shows_all(pages):
    rows = Inserts(NOTE, [[number, "n" * 1_000] for number in range(1, 251)])
    pages.payloads.append(call("shop.load", {"data": "d" * 1_000_000}, rows))
    markup = pages.markup("1/")
    assert len(markup) < 300_000
    assert "50 more changes are not listed" in markup
    assert "manage.py raft log --from 1 --limit 1 --json" in markup
    assert "Added 250 notes." in pages.rows()[0]


def test_switching_a_flag_off_and_on_gives_different_rows(pages):
    pages.columns = lambda table, digest: Columns(["id", "is_staff"], [0])
    pages.payloads += [entry(Updates(USER, [1], [[7, HASH, value]])) for value in (0, 1)]
    markup = pages.markup()
    assert "Changed user 7. Staff status:" in pages.rows()[0]
    assert markup.index('alt="True"') < markup.index('alt="False"')
    assert "Staff status" not in pages.markup("", ["bank.view_account"])


@pytest.mark.parametrize("stored", ['{"smtp": [{"host": "mx", "password": "sesame"}]}', '{"token": "sesame", "cut'])
def test_a_secret_inside_a_json_column_is_neither_shown_nor_found(pages, stored):
    pages.payloads.append(entry(Inserts(NOTE, [[1, stored]])))
    assert "sesame" not in pages.markup() + pages.markup("1/")
    assert ("mx" in pages.rows()[0]) == ("mx" in stored)
    assert pages.indices("q=sesame") == []


def test_a_related_object_is_not_named_by_its_secret(pages, monkeypatch):
    monkeypatch.setattr(User, "__str__", lambda user: f"{user.username} ({user.password})")
    User.objects.create(pk=7, username="ada", password="sesame")
    pages.columns = lambda table, digest: Columns(["id", "user_id"], [0])
    monkeypatch.setattr(log_values, "models_by_table", lambda: {"bank_note": User.groups.through})
    pages.payloads.append(entry(Updates(NOTE, [1], [[1, HASH, 7]])))
    assert "User: 7" in pages.rows()[0]


class EncryptedField(models.TextField):
    def to_python(self, value):
        return "decrypted"


@pytest.mark.parametrize(
    ("field", "stored", "shown"),
    [
        (models.IntegerField(choices=[(1, "Gold")]), 1, "Gold"),
        (models.DateTimeField(), "2026-03-01 18:00:00", "March 1, 2026, noon"),
        (models.DateTimeField(), "2026-03-01 19:00:00+01", "March 1, 2026, noon"),
        (models.DecimalField(max_digits=5, decimal_places=2), 1.5, "1.50"),
        (models.DurationField(), 90_000_000, str(datetime.timedelta(seconds=90))),
        (models.JSONField(), '{"a": "\\u00e9"}', '{"a": "é"}'),
        (models.FileField(), "a/b.txt", "a/b.txt"),
        (models.URLField(), "javascript:x", "javascript:x"),
        (models.TextField(null=True), None, "-"),
        (models.DateField(), "was text once", "was text once"),
        (EncryptedField(), "ciphertext", "ciphertext"),
    ],
)
def test_a_value_is_shown_as_the_admin_shows_its_field(pages, monkeypatch, field, stored, shown):
    field.set_attributes_from_name("the_value")
    monkeypatch.setattr(Account._meta, "local_concrete_fields", [Account._meta.pk, field])
    change = {"operation": "update", "table": "bank_account", "values": {"the_value": stored}}
    assert log_values.FieldDisplay(None).new_values(change) == [("The value", shown)]


def test_a_related_object_is_named_only_to_those_who_may_view_it(pages, register):
    register(Note)
    Account.objects.create(pk=3, name="<Ada>", balance=0, paid_in=0)
    pages.columns = lambda table, digest: Columns(["id", "account_id"], [0])
    pages.payloads += [entry(Updates(NOTE, [1], [[1, HASH, key]])) for key in (4, 3)]
    assert ["Account: <Ada>" in pages.rows()[0], "Account: 4" in pages.rows()[1]] == [True, True]
    assert "Account: 3" in pages.rows("", ["bank.view_note"])[0]


def test_an_expected_exception_is_not_a_failure(pages):
    pages.payloads += [call("shop.buy", {}, result=each) for each in (replace(TRACEBACK, state=b"state"), TRACEBACK)]
    assert (pages.indices("outcome=expected"), pages.indices("outcome=failed")) == ([1], [2])
    assert "Expected exception" in pages.rows()[1]
    assert "rl-outcome-failed" not in pages.markup("1/")


def test_raftlogs_own_tables_appear_only_with_the_bookkeeping(pages):
    pages.columns = lambda table, digest: Columns(["id", "text"], [0])
    key, note = Inserts(KEY, [[1, "x"]]), Inserts(NOTE, [[1, "x"]])
    pages.payloads += [entry(key), entry(key, note), call("shop.buy", {}, key)]
    assert pages.indices() == [3, 2]
    assert "idempotency key" not in text_of(pages.markup()).lower()
    assert "(raftlog" not in pages.markup()
    assert "Idempotency keys (raftlog)" in pages.markup("?kind=all")
    for query in ("?kind=all", "?model=raftlog.idempotencykey"):
        assert ["idempotency key" in row for row in pages.rows(query)] == [True] * 3


def test_the_first_entry_has_no_date(pages):
    pages.payloads.append(NO_OP_PAYLOAD)
    assert pages.rows("?kind=all") == ["1 No-op – – not recorded"]


def test_a_renamed_column_is_hidden_only_if_it_may_have_become_a_secret(pages):
    pages.columns = lambda table, digest: Columns(["id", "code"], [0], former=["code"])
    pages.payloads.append(entry(Inserts(USER, [[7, "pbkdf2$hash"]]), Inserts(NOTE, [[7, "harmless"]])))
    assert ("pbkdf2" in pages.markup("1/"), "harmless" in pages.markup("1/")) == (False, True)
    assert pages.indices("kind=all&q=pbkdf2") == []


@pytest.mark.parametrize("knows_columns", [True, False])
def test_sessions_passwords_and_tokens_are_hidden_from_the_pages_and_from_their_search(pages, knows_columns):
    """A session key opens the site as its user, so even those who may view every model do not get it."""
    secrets = ("key-of-a-session", "data-of-a-session", "pbkdf2$hash", "the-card", "sql-secret")
    pages.knows_columns = knows_columns
    pages.payloads += [
        entry(
            Inserts(DJANGO_SESSION, [["key-of-a-session", "data-of-a-session"]]),
            Updates(USER, [1, 2], [[7, HASH, "pbkdf2$hash", "lovelace"]]),
            Statement("ALTER ROLE ada PASSWORD 'sql-secret'", []),
        ),
        call("shop.pay", {"card_token": "the-card", "item": 7}),
    ]
    markup = "".join(pages.markup(rest) for rest in ("?kind=all", "1/", "2/"))
    assert [secret for secret in secrets if secret in markup] == []
    assert ("lovelace" in markup, "item=7" in markup) == (knows_columns, True)
    assert [secret for secret in secrets if pages.indices(f"kind=all&q={secret[-8:]}")] == []
    assert pages.indices("model=sessions.session&object=key-of-a-session") == []
