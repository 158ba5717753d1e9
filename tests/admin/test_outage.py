"""Without a majority, the admin's 503 comes quickly, and tells only the staff why."""

import msgspec
import pytest
from django.contrib.auth.models import AnonymousUser, User

from raftlog.client.effects import SHORT_TIMEOUT, Effects, timeout
from raftlog.exceptions import ReadNotConfirmed
from raftlog.middleware.unavailable import unavailable, watch
from raftlog.operations.status.report import NodeStatus
from tests.admin.outage_site import ALONE, request_for
from tests.operations.status import reports


@pytest.mark.parametrize(
    ("url", "user", "is_told"),
    [
        ("/office/", User(is_staff=True, is_superuser=True), True),
        ("/office/", User(), False),
        ("/office/login/", AnonymousUser(), False),
        ("/shop/", User(is_staff=True, is_superuser=True), False),
    ],
)
def test_only_the_staff_learn_that_there_is_no_majority(outage, rf, url, user, is_told):
    response = unavailable(request_for(rf, url, user), ReadNotConfirmed("use max_staleness()"), Effects())
    text = response.content.decode()
    assert response.status_code == 503
    phrases = ("cannot reach a majority", "dashboard-url", "max_staleness")
    assert [each in text for each in phrases] == [
        is_told,
        is_told,
        False,
    ]


@pytest.mark.parametrize(
    ("url", "connected", "expected"),
    [("/office/", False, SHORT_TIMEOUT), ("/office/", True, 10), ("/shop/", False, 10)],
)
def test_the_admin_waits_only_for_an_election_that_can_succeed(outage, rf, monkeypatch, url, connected, expected):
    status = msgspec.convert(ALONE, NodeStatus)
    status.members["b"].connected = connected
    monkeypatch.setattr(outage.module, "fetch_status", lambda settings, timeout: status)
    with Effects() as effects:
        watch(request_for(rf, url, AnonymousUser()), effects)
        assert timeout(10) == expected


@pytest.mark.parametrize(
    ("leader", "connected", "expected"),
    [("a", False, True), ("b", False, True), ("a", True, False), ("b", True, False)],
)
def test_a_leader_whose_majority_has_just_died_is_not_waited_for(outage, rf, monkeypatch, leader, connected, expected):
    status = msgspec.convert(reports.status("a", leader_id=leader), NodeStatus)
    status.members["a"].connected, status.members["b"].connected = True, connected
    monkeypatch.setattr(outage.module, "fetch_status", lambda settings, timeout: status)
    assert outage.module.lacks_majority(rf.get("/office/")) == expected


def test_with_debug_the_login_page_is_told_too(outage, rf, settings):
    settings.DEBUG = True
    response = unavailable(request_for(rf, "/office/login/", AnonymousUser()), ReadNotConfirmed(""), Effects())
    assert "cannot reach a majority" in response.content.decode()
