"""The bank's page and its admin answer every mistake with a sentence, and keep the bank's invariants."""

import html
import re
import socket
import types
import uuid
from unittest import mock

import pytest
from django.contrib.auth.models import User
from django.db import transaction
from django.urls import path, resolve

from demo_site.bank import commands, forms, views
from demo_site.bank.models import Account, Note, Transfer
from demo_site.room.files import TUTORIAL
from raftlog.exceptions import IdempotencyKeyReused, OutcomeUnknown, Overloaded, ReadNotConfirmed
from raftlog.exceptions.proposals import NoLeader
from tests.admin.conftest import with_admin

__all__ = ["with_admin"]  # the fixture

KEY = "7178e02e-3a83-477d-b93e-3f0dfe974eb8"
PAGE = "http://127.0.0.1:8000/"
TRANSFER = {"action": "transfer", "source": "Ada", "target": "Ben", "amount": "1"}


@pytest.fixture(autouse=True)
def bank(db, with_admin, settings, monkeypatch):
    from django.contrib.admin import AdminSite

    from demo_site.bank.admin import AccountAdmin, TransferAdmin

    site = AdminSite()
    site.register(Account, AccountAdmin)
    site.register(Transfer, TransferAdmin)
    settings.ROOT_URLCONF = urls = types.ModuleType("urls")
    urls.urlpatterns = [path("", views.front, name="front"), path("admin/", site.urls)]
    settings.NODE_ID, settings.STATIC_URL = "a", "/static/"
    settings.DEMO_PAGE = PAGE
    settings.SESSION_ENGINE = "django.contrib.sessions.backends.signed_cookies"
    settings.MIDDLEWARE = [
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django.contrib.messages.middleware.MessageMiddleware",
    ]
    processors = ["django.contrib.messages.context_processors.messages", "demo_site.room.context.demo"]
    settings.TEMPLATES = [settings.TEMPLATES[0] | {"OPTIONS": {"context_processors": processors}}]
    monkeypatch.setattr(views, "linearizable", mock.MagicMock())
    for name in ("open_account", "transfer"):  # there is no cluster, so a proposal runs the command here
        once = mock.Mock(propose=transaction.atomic(getattr(commands, name).function))
        monkeypatch.setattr(forms, name, mock.Mock(using=mock.Mock(return_value=once)))
    for name in ("Ada", "Ben"):
        Account.objects.create(name=name, balance=111_77, paid_in=111_77)
    yield
    site.unregister([Account, Transfer])  # Django knows every site until it is garbage-collected


def said(client, form):
    page = client.post("/", {"key": KEY} | form, follow=True).text
    return html.unescape(" ".join(re.findall(r'<p class="message[^>]*>(.*?)</p>', page, re.DOTALL)))


def keys(page):
    """The idempotency keys of the two forms."""
    return re.findall(r'name="key" value="(.*?)"', page)


def balances():
    return dict(Account.objects.values_list("name", "balance"))


def test_the_page_links_to_the_admin_and_to_each_site_that_is_up_and_shows_euros(client, settings):
    with socket.create_server(("127.0.0.1", 0)) as up, socket.socket() as down:
        down.bind(("127.0.0.1", 0))
        a, b = (f"http://127.0.0.1:{each.getsockname()[1]}/" for each in (up, down))
        settings.NODE_SITES = {"a": a, "b": b, "c": a}
        page = client.get("/").text
    assert re.findall(r'<a href="(.*?)"', page) == ["/admin/", PAGE, a, a, PAGE + TUTORIAL]
    assert "b is down" in page
    assert "Log in as <b>demo</b>" in page
    assert ">111.77<" in page


def test_a_node_that_cannot_confirm_its_data_says_so(client):
    assert "may be out of date" not in client.get("/").text
    views.linearizable.side_effect = ReadNotConfirmed("no leader")
    assert "may be out of date" in client.get("/").text


@pytest.mark.parametrize(("name", "form"), [("transfer", TRANSFER), ("open_account", {"action": "open", "name": "Z"})])
def test_each_form_has_a_key_of_its_own_and_proposes_with_it(client, name, form):
    assert len({*keys(client.get("/").text), *keys(client.get("/").text)}) == 4
    said(client, form)
    getattr(forms, name).using.assert_called_once_with(idempotency_key=KEY)


@pytest.mark.parametrize(("key", "sentence"), [(KEY, "already made another change"), ("<b>", "was incomplete")])
def test_a_key_that_cannot_be_used_is_replaced(client, key, sentence):
    forms.transfer.using().propose = mock.Mock(side_effect=IdempotencyKeyReused("reused"))
    page = client.post("/", TRANSFER | {"key": key}).text
    assert sentence in page
    assert str(uuid.UUID(keys(page)[1])) != key


def test_a_transfer_is_named_in_euros(client):
    said(client, TRANSFER | {"amount": "1.11"})
    assert str(Transfer.objects.get()).endswith(": €1.11 from Ada to Ben")


def test_the_defaults_make_a_transfer_also_for_a_name_with_two_spaces(client):
    Account.objects.filter(name="Ben").update(name="Mary  Ann")
    source, target = re.findall(r'<option value="([^"]*)" selected', client.get("/").text)
    assert "made: Ada paid Mary  Ann €1." in said(client, TRANSFER | {"source": source, "target": target})
    assert balances() == {"Ada": 110_77, "Mary  Ann": 112_77}


@pytest.mark.parametrize(
    ("form", "sentence"),
    [
        ({"action": "open", "name": " Ada "}, "The account was not opened. Ada already has an account."),
        ({"action": "open", "name": "   "}, "The account was not opened. An account needs a name."),
        ({"action": "open", "name": "Zoe", "balance": "-1"}, "The amount must be at least 0."),
        ({"action": "open", "name": "Zoe", "balance": "1e30"}, "The amount must be at most 1,000,000."),
        (TRANSFER | {"target": "Ada"}, "The transfer was not made. Choose two different accounts."),
        (TRANSFER | {"target": "<b>"}, "There is no account for <b>."),
        (TRANSFER | {"amount": "111.78"}, "Ada has less than €111.78."),
        (TRANSFER | {"amount": "0"}, "The amount must be at least 0.01."),
        (TRANSFER | {"amount": "1.234"}, "at most two decimal places."),
        (TRANSFER | {"amount": "4,50"}, "Enter the amount as a number, such as 4.50."),
    ],
)
def test_a_mistake_gets_a_sentence_and_changes_nothing(client, form, sentence):
    assert sentence in said(client, form)
    assert balances() == {"Ada": 111_77, "Ben": 111_77}


def test_a_refused_form_keeps_what_was_typed_as_text(client):
    page = client.post("/", {"action": "open", "name": "<i>", "balance": "-1"}).text
    assert 'value="&lt;i&gt;"' in page


@pytest.mark.parametrize(
    ("error", "sentence"),
    [
        (NoLeader("no leader"), "not confirmed, because most nodes have not answered"),
        (Overloaded("locked"), "not confirmed, because the cluster is still busy"),
        (OutcomeUnknown("timed out", "1"), "not confirmed, because most nodes have not answered"),
    ],
)
def test_after_an_outage_the_form_can_be_sent_again_with_the_same_key(client, error, sentence):
    forms.transfer.using().propose = mock.Mock(side_effect=error)
    page = client.post("/", TRANSFER | {"key": KEY}).text
    assert sentence in page
    assert "not made" not in page  # an earlier attempt may still take effect
    assert keys(page)[1] == KEY


@pytest.fixture
def logged_in(client, monkeypatch):
    for method in ("log_addition", "log_change"):  # the test database has no table for the admin's history
        monkeypatch.setattr(f"django.contrib.admin.ModelAdmin.{method}", mock.Mock())
    client.force_login(User.objects.create_superuser("demo"))


def admin_page(rf, model, view, *arguments):
    """Return the context of a page of the admin, without rendering it."""
    request = rf.get("/")
    request.user = User.objects.get()
    changelist = resolve(f"/admin/bank/{model}/").func
    return getattr(changelist.model_admin, view)(request, *arguments).context_data


def test_an_account_with_thousands_of_notes_can_be_saved_while_more_arrive(client, rf, logged_in):
    ada = Account.objects.get(name="Ada")
    Note.objects.bulk_create(Note(account=ada, text="Thanks") for _ in range(2_400))
    newest = Note.objects.latest("pk")
    [inline] = admin_page(rf, "account", "change_view", str(ada.pk))["inline_admin_formsets"]
    forms_shown = [inline.formset.management_form, *inline.formset]
    sent = {field.html_name: field.value() for form in forms_shown for field in form if field.value() is not None}
    sent[inline.formset.initial_forms[-1]["text"].html_name] = "Edited"
    Note.objects.bulk_create(Note(account=ada, text="Later") for _ in range(100))
    assert client.post(f"/admin/bank/account/{ada.pk}/change/", sent).status_code == 302
    assert Note.objects.get(text="Edited") == newest
    assert Note.objects.count() == 2_500


def test_the_admin_lists_the_newest_transfer_first(client, rf, logged_in):
    for amount in ("1", "2"):
        said(client, TRANSFER | {"amount": amount})
    assert [row.amount for row in admin_page(rf, "transfer", "changelist_view")["cl"].result_list] == [200, 100]


def test_paid_in_is_described_as_including_deposits():
    commands.pay_in.function(name="Ada", amount=1)
    assert Account.objects.get(name="Ada").paid_in == 111_78
    assert "later deposits" in Account._meta.get_field("paid_in").help_text


def test_the_admin_neither_creates_nor_loses_money(client, logged_in):
    form = {"name": "Mary  Ann", "balance": 5, "paid_in": 9, "note_set-TOTAL_FORMS": 0, "note_set-INITIAL_FORMS": 0}
    ada = f"/admin/bank/account/{Account.objects.get(name='Ada').pk}"
    assert client.post(f"{ada}/change/", form).status_code == 302
    assert client.post(f"{ada}/delete/", {"post": "yes"}).status_code == 403
    assert client.post("/admin/bank/account/add/", form).status_code == 302
    assert client.post("/admin/bank/account/add/", form).status_code == 200
    assert balances() == {"Ada": 111_77, "Ben": 111_77, "Mary Ann": 0}
