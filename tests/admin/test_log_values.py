"""The Log shows values as the admin does, and never shows a hidden one in another form (rule: secrets)."""

import datetime
from decimal import Decimal

import pytest

from demo_site.bank.commands import pay_in
from raftlog.apply.failures import Failure
from raftlog.apply.features import SUPPORTED
from raftlog.apply.transactions.results import ApplyResult, ApplyStatus, encode_apply_result
from raftlog.apply.transactions.write_set import FAST_PATH, EndOfCall, Inserts, Updates
from raftlog.commands.running.stored_call import record_to_store
from raftlog.commands.values import codec
from raftlog.operations.inspection.entries import Columns
from raftlog.raft.consensus.entries import proposal_key
from raftlog.raft.server.ports import FAILED
from tests.admin.log_pages import ACCOUNT, KEY, NOTE, call, entry, record, text_of
from tests.management.raft.log_output import SESSION

VIOLATION = 'new row violates check constraint "positive"\nDETAIL:  Failing row contains (1, -5, two\nlines MARKER).'


def failure(name, message, kept=10_000):
    return Failure(name, message, f"Traceback\n  File commands.py\n{name}: {message}\n"[-kept:])


@pytest.mark.parametrize(
    ("result", "remains"),
    [
        (failure("django.db.utils.IntegrityError", VIOLATION), "positive"),
        (failure("django.db.utils.IntegrityError", VIOLATION, kept=20), "positive"),
        (failure("django.db.utils.IntegrityError", VIOLATION.replace("DETAIL", "DÉTAIL ")), "positive"),
        (failure("django.db.utils.DataError", 'invalid input syntax for type uuid: "MARKER"'), "type uuid"),
        (failure("shop.Overdrawn", f"failed with {VIOLATION!r}"), "positive"),
        (Failure("ExceptionGroup", "several", f"ExceptionGroup: several\n    {VIOLATION}"), "positive"),
        ({"error": VIOLATION}, "positive"),
    ],
)
def test_a_failure_quotes_no_row(pages, result, remains):
    pages.payloads.append(call("shop.pay", {"card": 7}, result=result))
    markup = pages.markup() + pages.markup("1/")
    assert ("MARKER" in markup, remains in markup) == (False, True)
    assert pages.indices("q=MARKER") == []


def test_the_failure_of_a_call_with_a_secret_argument_has_only_its_class(pages):
    result = failure("ValueError", "the card 'card-MARKER' has expired")
    pages.payloads.append(call("shop.pay", {"card_token": "card-MARKER"}, result=result))
    markup = pages.markup() + pages.markup("1/")
    assert ("MARKER" in markup, "ValueError" in markup) == (False, True)
    assert pages.indices("q=MARKER") == []


def test_the_search_finds_what_its_user_may_see_in_an_encrypted_call(pages):
    for result in ({"code": "a-result", "order": 4711}, failure("ValueError", "a-message")):
        stored = record_to_store(record("bank.pay_in", {"name": "an-argument"}, result=result), pay_in, SUPPORTED)
        pages.payloads.append(entry(EndOfCall(0), calls=[stored]))
    assert not any(b"a-" in payload or b"an-" in payload for payload in pages.payloads)
    words = ("an-argument", "4711", "a-result", "a-message")
    assert [pages.indices(f"q={word}") for word in words] == [[2, 1], [1], [1], [2]]
    assert [pages.indices(f"q={word}", ["raftlog.read_arguments"]) for word in words] == [[2, 1], [1], [], []]


def test_the_reason_for_a_rejection_quotes_no_row(pages):
    pages.payloads.append(entry(Inserts(NOTE, [[1, "x"]])))
    pages.rejected[1] = "refused"
    result = encode_apply_result(ApplyResult(ApplyStatus.REFUSED, f"IntegrityError: {VIOLATION}"))
    pages.remembered.append((1, proposal_key(SESSION, 1), FAILED, result))
    assert ("MARKER" in pages.markup("1/"), "positive" in pages.markup("1/")) == (False, True)


@pytest.mark.parametrize("knows_columns", [True, False])
def test_a_recorded_result_is_hidden(pages, knows_columns):
    pages.knows_columns = knows_columns
    result = {"token": "MARKER"}
    pages.payloads.append(call("shop.invite", {}, Inserts(KEY, [["k", codec.encode(result)]]), result=result))
    markup = pages.markup("?kind=all") + pages.markup("1/")
    assert "MARKER" not in markup
    assert b"MARKER".hex() not in markup


def test_times_dates_and_decimals_appear_as_in_the_admin(pages, settings):
    settings.TIME_ZONE = "Asia/Tokyo"
    arguments = {
        "start": datetime.datetime(2027, 1, 4, 5, 43, tzinfo=datetime.UTC),
        "days": [datetime.date(2027, 3, 1)],
        "at": datetime.time(9, 30),
        "until": datetime.datetime.max.replace(tzinfo=datetime.UTC),
    }
    pages.payloads.append(call("shop.book", arguments, result={"price": Decimal("12.50")}))
    for page in ("", "1/"):
        text = text_of(pages.markup(page))
        for shown in ("Jan. 4, 2027, 2:43 p.m.", "[March 1, 2027]", "9:30 a.m.", "9999-12-31", "{'price': 12.50}"):
            assert shown in text
        assert "datetime." not in text


def test_the_admins_history_rows_are_bookkeeping(pages, monkeypatch):
    monkeypatch.setattr("tests.admin.log_pages.COLUMNS", ["bank_account", "django_admin_log"])
    pages.columns = lambda table, digest: Columns(["id", "name" if table == "bank_account" else "action_flag"], [0])
    history_row = Inserts(1, [[1, 2]])
    pages.payloads += [entry(Updates(ACCOUNT, [1], [[3, b"", "Zoe"]]), history_row), entry(history_row)]
    assert pages.indices() == [1]
    assert "action" not in pages.rows()[0].lower()
    assert "action" in pages.rows("?kind=all")[1].lower()


def test_an_objects_changes_include_its_creation_by_the_insert_fast_path(pages):
    pages.payloads += [entry(Inserts(ACCOUNT, [[None, "Zoe"], [None, "Max"]]), flags=FAST_PATH)] * 2
    pages.first_keys = {1: 41, 2: 43}
    assert pages.indices("model=bank.account&object=42") == [1]
    assert pages.indices("model=bank.account&object=42", ["bank.view_note"]) == []
    assert "Added accounts 43 and 44." in pages.rows()[0]
    assert "/admin/bank/account/41/change/" in pages.markup("1/")


@pytest.mark.parametrize(
    "result",
    [
        failure("RuntimeError", "401 for https://api.example.com/me?token=MARKER"),
        failure("RuntimeError", "cannot reach smtp://user:MARKER@host"),
        "https://example.com/reset/?token=MARKER",
    ],
)
@pytest.mark.parametrize("permissions", [None, ["raftlog.read_arguments"]])
def test_the_credentials_in_a_url_are_neither_shown_nor_found(pages, result, permissions):
    pages.payloads.append(call("shop.sync", {}, result=result))
    assert "MARKER" not in pages.markup("", permissions) + pages.markup("1/", permissions)
    assert pages.indices("q=MARKER", permissions) == []
