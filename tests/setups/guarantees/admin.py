"""The admin's pages load, and their forms work with the values that the pages contain."""

import re
from datetime import timedelta

import pytest
from django.contrib.admin.models import LogEntry
from django.urls import reverse

from raftlog.admin.pages import report_of_cluster
from raftlog.admin.tabs import PAGES
from raftlog.models import ScheduledCall
from tests.setups.callers import call, propose, schedule
from tests.setups.calls import charges_of, wait_for_charges
from tests.setups.shop.commands import charge
from tests.waiting import wait_until

CALLS = "/admin/raftlog/scheduledcall/"


def text_of(response):
    assert response.status_code == 200
    return response.content.decode()


def hidden_fields(response):
    return dict(re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', text_of(response)))


@pytest.fixture
def waiting(account, key):
    """The primary key of a waiting call, which is large enough to get a thousand separator."""
    schedule(charge.using(run_after=timedelta(hours=1), schedule_key=key), account, 1)
    pk = ScheduledCall.objects.get(key=key).pk + 1_000_000
    ScheduledCall.objects.filter(key=key).update(id=pk)
    return pk


def press_button(browser, pk, action):
    form = hidden_fields(browser.get(f"{CALLS}{pk}/change/")) | {"action": action}
    assert browser.post(CALLS, hidden_fields(browser.post(CALLS, form))).status_code == 302


@pytest.mark.parametrize("page", [page.name for page in PAGES])
def test_a_page_has_no_localized_coordinates(browser, page):
    text = text_of(browser.get(reverse(f"admin:raftlog_cluster_{page}")))
    coordinates = re.findall(r' (?:[xy][12]?|width|viewBox|transform)="([^"]*)"', text)
    assert [value for value in coordinates if re.search(r",|\.000", value)] == []


def test_the_log_links_to_a_call(browser, account):
    propose(charge, account, 1)
    url = reverse("admin:raftlog_cluster_log_entry", args=[charges_of(account)[0].index])
    assert url in text_of(browser.get(reverse("admin:raftlog_cluster_log")))
    assert charge.name in text_of(browser.get(url))


def test_a_call_is_run_from_its_page(browser, account, key, waiting):
    assert key in text_of(browser.get(CALLS))
    press_button(browser, waiting, "run_now")
    assert [ran.result for ran in wait_for_charges(account)] == [4999]
    assert key not in text_of(browser.get(CALLS))


def test_a_call_is_cancelled_from_its_page(browser, account, key, waiting):
    press_button(browser, waiting, "cancel")
    assert not call(charge, "cancel", key)
    assert charges_of(account) == []
    assert LogEntry.objects.filter(object_id=str(waiting), change_message__contains="cancel").count() == 1


def test_leadership_is_transferred_and_that_is_recorded(browser):
    report, url = report_of_cluster(), reverse("admin:raftlog_cluster_members")
    target = min(set("abc") - {report.leader_id, report.here})
    confirmation = browser.post(url, {"action": "transfer", "node_id": target})
    assert browser.post(url, hidden_fields(confirmation)).status_code == 302
    wait_until(lambda: report_of_cluster().leader_id == target, timeout=30)
    assert LogEntry.objects.get(object_id=target).change_message.endswith("(done)")
