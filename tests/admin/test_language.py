"""raftlog's content is the same on a site of any language, inside a translated frame, and the search finds it."""

import datetime
import re
from decimal import Decimal
from pathlib import Path
from urllib.parse import quote

import pytest
from django.conf.urls.i18n import i18n_patterns
from django.db import models
from django.urls import clear_url_caches, path
from django.utils import translation

import raftlog
from raftlog.apply.metadata.table_names import models_by_table
from raftlog.apply.transactions.write_set import Inserts, Updates
from raftlog.models import ScheduledCall
from tests.admin.log_pages import ACCOUNT, RELATION, USER, call, entry, text_of
from tests.operations.status import reports

PACKAGE = Path(raftlog.__file__).parent
ARGUMENTS = {
    "amount": Decimal("1234.50"),
    "count": 5678,
    "start": datetime.datetime(2027, 3, 4, 5, 43, tzinfo=datetime.UTC),
}


def english_part(markup):
    """Return the text from the first element that is marked as English to the end of the content."""
    return text_of(re.search(r'<div[^>]* lang="en" dir="ltr">(.*)<!-- END Content', markup, re.DOTALL)[1])


@pytest.fixture(params=["de", "fr", "ar"])
def on_both_sites(request, settings):
    """Return a function that renders something on an English site, and on one with another language and notation."""

    def render(function):
        english = function()
        settings.LANGUAGE_CODE, settings.USE_THOUSAND_SEPARATOR = request.param, True
        return english, function()

    return render


@pytest.fixture
def log(pages):
    pages.payloads += [entry(Inserts(ACCOUNT, [[1, "Zoe"]]))] * 1115
    pages.payloads.append(entry(Updates(USER, [2], [[3, b"", "max"]]), Inserts(ACCOUNT, [[1, "Al"], [2, "Bo"]])))
    pages.payloads.append(call("shop.pay", ARGUMENTS, result={"left": Decimal("0.25")}))
    return pages


@pytest.mark.parametrize("page", ["", "?before=0", "1116/", "1117/"])
def test_the_log_is_the_same_in_a_translated_frame(log, on_both_sites, page):
    english, other = on_both_sites(lambda: log.markup(page))
    assert english_part(other) == english_part(english)
    assert ("Skip to main content" in english, "Skip to main content" in other) == (True, False)


@pytest.mark.django_db
@pytest.mark.parametrize("page", ["scheduledcall/", "scheduledcall/1200/change/", "schedule/", "cluster/sessions/"])
def test_the_other_pages_are_the_same(site, client, on_both_sites, monkeypatch, page):
    monkeypatch.setattr("raftlog.admin.site.catch_up_if_possible", lambda: None)
    ScheduledCall.objects.create(pk=1200, command="shop.pay", body=b"", run_after=1)
    english, other = on_both_sites(lambda: client.get(f"/office/raftlog/{page}").text)
    assert english_part(other) == english_part(english)
    assert re.findall("<h1>.*</h1>", other) == re.findall("<h1>.*</h1>", english)


@pytest.mark.parametrize("page", ["cluster", "members"])
def test_a_live_update_is_the_same(with_admin, on_both_sites, monkeypatch, page):
    from raftlog.admin import live

    monkeypatch.setattr(live, "history_context", dict)
    leader = reports.status("b", role="leader", commit_index=1117, last_applied=1117)
    report = reports.report_of(reports.settings(), a=reports.status("a"), b=leader)
    english, other = on_both_sites(lambda: live.fragment(page, report, set()))
    assert other == english


@pytest.mark.django_db
def test_links_keep_the_language_of_the_url(site, client, settings, monkeypatch):
    monkeypatch.setattr("raftlog.admin.site.catch_up_if_possible", lambda: None)
    settings.ROOT_URLCONF.urlpatterns = i18n_patterns(path("office/", site.urls))
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, "django.middleware.locale.LocaleMiddleware"]
    clear_url_caches()
    with translation.override(None):  # the middleware leaves its language active
        for page, link in [("scheduledcall/", "scheduledcall/1/change/"), ("cluster/sessions/", "cluster/log/")]:
            markup = client.get(f"/de/office/raftlog/{page}").text
            assert f'href="/de/office/raftlog/{link}"' in markup
            assert "/en/" not in markup


def test_nothing_of_the_pages_goes_through_djangos_translations():
    sources = [*PACKAGE.glob("admin/*.py"), *PACKAGE.glob("templates/**/*.html")]
    translated = [each.name for each in sources if re.search(r"gettext|{% (block)?trans", each.read_text())]
    assert translated == ["_breadcrumbs.html"]  # "Home" belongs to the frame


def test_a_many_to_many_table_has_an_english_name(pages, monkeypatch):
    monkeypatch.setattr(models_by_table()["auth_group_permissions"]._meta, "verbose_name", "group-permission-Beziehung")
    pages.payloads.append(entry(Inserts(RELATION, [[1, 2]])))
    assert "Added group-permission relationship 1." in pages.rows()[0]
    assert "Beziehung" not in pages.markup("1/")


def test_the_search_finds_every_word_of_a_row(log, settings):
    settings.LANGUAGE_CODE, settings.USE_THOUSAND_SEPARATOR = "de", True
    log.payloads[:1115] = []
    rows = log.rows()
    assert "amount=1234.50" in rows[0]
    for index, row in zip([2, 1], rows, strict=True):
        for word in set(row.split()) - {"–"}:
            assert index in log.indices(f"q={quote(word)}"), word


@pytest.mark.parametrize(("query", "found"), [("1,117", [1117]), ("1117", [1117]), ("567", [567]), ("43", [43])])
def test_a_number_is_found_only_as_a_whole(log, query, found):
    assert log.indices(f"q={query}") == found


@pytest.mark.parametrize(("query", "found"), [("12.50", [1]), ("12.5", [1]), ("2.5", []), ("345", [2]), ("34", [])])
def test_a_decimal_or_a_number_in_a_text_is_found_only_as_a_whole(pages, query, found):
    pages.payloads.append(call("shop.pay", {"amount": Decimal("12.50")}))
    pages.payloads.append(call("shop.pay", {"amount": Decimal("112.50"), "note": "order-345"}))
    assert pages.indices(f"q={query}") == found


def test_a_word_that_the_list_has_cut_off_inside_a_number_is_found(pages):
    pages.payloads.append(call("shop.pay", {f"number_{each}": 10**17 for each in range(9)}))
    [word] = [each for each in pages.rows()[0].split() if each.endswith("0…")]
    assert pages.indices(f"q={quote(word)}") == [1]


@pytest.mark.parametrize(
    ("field", "stored", "shown"),
    [
        (models.DecimalField(max_digits=9, decimal_places=2), "1234.5", "1234.50"),
        (models.IntegerField(), 1234, "1234"),
        (models.DateField(), "2027-03-04", "March 4, 2027"),
        (models.IntegerField(choices=[(1, translation.gettext_lazy("Yes"))]), 1, "Yes"),
    ],
)
def test_the_value_of_a_field_is_shown_and_found_in_english(pages, settings, monkeypatch, field, stored, shown):
    settings.LANGUAGE_CODE, settings.USE_THOUSAND_SEPARATOR = "de", True
    meta = models_by_table()["bank_account"]._meta
    field.set_attributes_from_name("name")
    monkeypatch.setattr(meta, "local_concrete_fields", [meta.pk, field])
    pages.payloads.append(entry(Inserts(ACCOUNT, [[1, stored]])))
    assert f"Name: {shown} " in pages.rows()[0]
    assert pages.indices(f'q="{shown}"') == [1]
