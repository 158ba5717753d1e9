"""How a run of an application is judged. The runs themselves are too long for the test suite."""

from dataclasses import replace

import pytest

from tests.applications import table
from tests.applications.__main__ import APPLICATIONS
from tests.applications.client import Client, Record, WrongResponse
from tests.applications.run import Result

FINE = Result(requests=9, failed=[], exceptions=[], worker_restarts=0, acknowledged=3, lost=[], violations=[])
LOCKED = {"failed": ["POST /: 500"], "exceptions": ["OperationalError('database is locked')"]}


@pytest.mark.parametrize(
    ("name", "killed", "found", "problems"),
    [
        ("bugsink", False, {}, []),
        ("bugsink", False, LOCKED, ["requests failed"]),
        ("bugsink", False, {"worker_restarts": 1}, ["a worker exited"]),
        ("bugsink", True, LOCKED | {"worker_restarts": 1}, []),
        ("bugsink", True, {"lost": ["x", "y"]}, ["2 acknowledged writes lost"]),
        ("bugsink", True, {"violations": ["x is stored 2 times"]}, ["x is stored 2 times"]),
        ("bugsink", True, {"acknowledged": 0}, ["nothing was acknowledged"]),
        ("ara", False, LOCKED, []),
        ("ara", False, LOCKED | {"exceptions": ["IntegrityError()"]}, ["requests failed"]),
    ],
)
def test_what_counts_as_a_problem(name, killed, found, problems):
    assert replace(FINE, **found).problems(APPLICATIONS[name], killed=killed) == problems


def test_only_bugsinks_events_may_be_lost_and_only_when_a_node_is_killed():
    def is_expected(name, lost, killed):
        return not replace(FINE, lost=[lost]).unexpected_problems(APPLICATIONS[name], killed=killed)

    event = "0f" * 16
    assert is_expected("bugsink", event, killed=True)
    assert not is_expected("bugsink", event, killed=False)
    assert not is_expected("bugsink", "release-k0r001", killed=True)
    assert not is_expected("ara", event, killed=True)


def test_the_table_names_a_cause_only_for_an_expected_loss():
    result, bugsink = replace(FINE, lost=["0f" * 16]), APPLICATIONS["bugsink"]
    cell = table.cell(bugsink, result, killed=True)
    assert cell.endswith("**1 acknowledged write lost by Bugsink's own task queue**")
    assert table.cell(bugsink, result, killed=False).endswith("**1 acknowledged write lost**")


def test_a_bad_request_counts_as_failed_only_once_for_each_session_that_an_outage_left_unsaved():
    login, other = "POST /login/: 400 instead of 302", "POST /tickets/: 400 instead of 302"
    record = Record(wrong=[other, login, login])
    record.count_as_failed(["POST /login/"])
    assert (record.failed, record.wrong) == ([login], [other, login])


def test_a_newest_first_list_may_begin_only_with_concurrent_writes():
    client = Client(0, [1], Record())
    client.expect_newest_first(["concurrent", "own", "earlier"], "own", {"earlier"})
    for listed in (["earlier", "own"], ["own"], ["earlier"]):
        with pytest.raises(WrongResponse):
            client.expect_newest_first(listed, "own", {"earlier"})
