"""The bank's page and its admin answer every mistake with a sentence, and keep the bank's invariants."""

import html
import json
import re
import types
from unittest import mock

import pytest
from django.contrib.auth.models import User
from django.db import transaction
from django.urls import path

from demo_site.bank import commands, forms, views
from demo_site.bank.models import Account
from demo_site.room.context import SITES_VARIABLE
from demo_site.room.held import Pace
from raftlog.exceptions import OutcomeUnknown, Overloaded
from raftlog.exceptions.proposals import NoLeader
from tests.admin.conftest import with_admin

__all__ = ["with_admin"]  # the fixture

SITES = {"a": "http://127.0.0.1:8001/", "b": "http://127.0.0.1:8002/"}
TRANSFER = {"action": "transfer", "source": "Ada", "target": "Ben", "amount": "1"}


@pytest.fixture(autouse=True)
def bank(db, with_admin, settings, monkeypatch):
    from django.contrib.admin import AdminSite

    from demo_site.bank.admin import AccountAdmin

    site = AdminSite()
    site.register(Account, AccountAdmin)
    settings.ROOT_URLCONF = urls = types.ModuleType("urls")
    urls.urlpatterns = [path("", views.front, name="front"), path("admin/", site.urls)]
    settings.NODE_ID, settings.STATIC_URL = "a", "/static/"
    settings.SESSION_ENGINE = "django.contrib.sessions.backends.signed_cookies"
    settings.MIDDLEWARE = [
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django.contrib.messages.middleware.MessageMiddleware",
    ]
    processors = ["django.contrib.messages.context_processors.messages", "demo_site.room.context.demo"]
    settings.TEMPLATES = [settings.TEMPLATES[0] | {"OPTIONS": {"context_processors": processors}}]
    monkeypatch.setenv(SITES_VARIABLE, json.dumps(SITES))
    for name in ("open_account", "transfer"):  # there is no cluster, so a proposal runs the command here
        monkeypatch.setattr(forms, name, mock.Mock(propose=transaction.atomic(getattr(commands, name).function)))
    for name in ("Ada", "Ben"):
        Account.objects.create(name=name, balance=111_77, paid_in=111_77)
    yield
    site.unregister(Account)  # Django knows every site until it is garbage-collected


def said(client, form):
    page = client.post("/", form, follow=True).text
    return html.unescape(" ".join(re.findall(r'<p class="message[^>]*>(.*?)</p>', page, re.DOTALL)))


def balances():
    return dict(Account.objects.values_list("name", "balance"))


def test_the_page_links_to_each_site_and_to_the_admin_and_shows_euros(client):
    page = client.get("/").text
    assert re.findall(r'<a href="(.*?)"', page) == [*SITES.values(), "/admin/"]
    assert "Log in as <b>demo</b>" in page
    assert ">111.77<" in page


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
        (NoLeader("no leader"), "The transfer was not made. Most nodes are down"),
        (Overloaded("locked"), "The transfer was not made. The cluster is still busy"),
        (OutcomeUnknown("timed out", "1"), "It may still take effect"),
    ],
)
@pytest.mark.parametrize("by_steps", [False, True])
def test_an_outage_gets_a_sentence(client, monkeypatch, error, sentence, by_steps):
    forms.transfer.propose = mock.Mock(side_effect=error)
    monkeypatch.setattr(Pace, "by_steps", by_steps)
    text = said(client, TRANSFER)
    assert sentence in text
    assert ("The demo is holding the messages" in text) == by_steps


def test_the_admin_neither_creates_nor_loses_money(client, monkeypatch):
    for method in ("log_addition", "log_change"):  # the test database has no table for the admin's history
        monkeypatch.setattr(f"django.contrib.admin.ModelAdmin.{method}", mock.Mock())
    client.force_login(User.objects.create_superuser("demo"))
    form = {"name": "Mary  Ann", "balance": 5, "paid_in": 9, "note_set-TOTAL_FORMS": 0, "note_set-INITIAL_FORMS": 0}
    ada = f"/admin/bank/account/{Account.objects.get(name='Ada').pk}"
    assert client.post(f"{ada}/change/", form).status_code == 302
    assert client.post(f"{ada}/delete/", {"post": "yes"}).status_code == 403
    assert client.post("/admin/bank/account/add/", form).status_code == 302
    assert client.post("/admin/bank/account/add/", form).status_code == 200
    assert balances() == {"Ada": 111_77, "Ben": 111_77, "Mary Ann": 0}
