"""Which problems are mailed, and when. The reports are those of made-up statuses, and time is an argument."""

import pytest
from msgspec.structs import replace

from raftlog.contrib.alerts.components import components
from raftlog.contrib.alerts.mailer import REPORT_INTERVAL, sender_of
from raftlog.contrib.alerts.message import compose
from raftlog.contrib.alerts.problems import problems_in
from raftlog.contrib.alerts.shared_state import FILE_NAME, StoredState
from raftlog.contrib.alerts.tracker import Tracker
from raftlog.operations.node_context import NodeContext
from raftlog.operations.status.conditions import describe_condition
from tests.contrib.alerts.reports import NO_LEADER, cluster
from tests.operations.status.reports import REFUSED, settings

FULL_DISK = {"disk": {"free": 1, "total": 100}}
FAILED_CALL = {"warnings": [{"code": "failed_calls", "text": "1 scheduled call has failed"}]}
DIVERGED = {"problems": [{"code": "diverged", "text": "the database has diverged"}]}


class Inbox:
    def __init__(self, directory):
        self.state, self.tracker, self.now = StoredState(directory), Tracker(), 1e6

    def after(self, seconds, **changes):
        """Return the mails of some seconds in which the cluster has these changes."""
        report, mails = cluster(**changes), []
        for _ in range(round(seconds / REPORT_INTERVAL)):
            self.now += REPORT_INTERVAL
            self.tracker.observe(report, self.state.current, self.now, self.now)
            state = self.state.current
            if due := self.tracker.due(state, self.now, self.now):
                mails.append(compose(due, report, settings()))
                self.state.note_mailed(due, state, self.now)
        return mails


@pytest.fixture
def inbox(tmp_path):
    return Inbox(tmp_path)


def test_a_problem_is_mailed_once_after_a_minute_with_its_remedy_and_once_at_its_end(inbox):
    assert inbox.after(60, c=REFUSED) == []
    [mail] = inbox.after(600, c=REFUSED)
    assert mail.subject.startswith("raftlog: c cannot be reached")
    assert "c$ python manage.py raft run" in mail.body
    [mail] = inbox.after(600)
    assert mail.subject.startswith("raftlog: Resolved: c cannot be reached")


def test_short_problems_are_not_mailed(inbox):
    for _ in range(3):
        assert inbox.after(50, c=REFUSED) + inbox.after(40) == []


def test_a_node_that_keeps_restarting_is_one_problem(inbox):
    assert len([mail for _ in range(20) for mail in inbox.after(20, c=REFUSED) + inbox.after(10)]) == 1


def test_another_reason_for_being_away_is_the_same_problem(inbox):
    assert len(inbox.after(100, c=REFUSED) + inbox.after(100, c=TimeoutError("timed out"))) == 1


def test_problems_that_begin_or_end_a_report_apart_share_a_mail(inbox):
    [mail] = inbox.after(10, c=REFUSED) + inbox.after(200, c=REFUSED, b=FAILED_CALL)
    assert mail.subject == "raftlog: 1 scheduled call has failed. (and 1 more)"
    [mail] = inbox.after(10, c=REFUSED) + inbox.after(200)
    assert mail.body.count("Resolved: ") == 2


def test_a_problem_that_cannot_be_seen_is_not_resolved(inbox):
    inbox.after(100, b=FAILED_CALL, c=FULL_DISK)
    [lost] = inbox.after(300, a=NO_LEADER, b=REFUSED, c=REFUSED)
    assert lost.subject.startswith("raftlog: No majority")
    assert "Resolved" not in lost.body
    restarted = {"uptime": 10, "current_term": 4}
    [back] = inbox.after(60, b=restarted, c=restarted)  # neither has found its problem again yet
    assert back.body.count("Resolved: ") == 3
    assert inbox.after(300, b=FAILED_CALL, c=FULL_DISK) == []


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ({"c": DIVERGED}, dict.fromkeys("abc", DIVERGED)),
        (dict.fromkeys("abc", DIVERGED), {"a": DIVERGED, "b": DIVERGED, "c": REFUSED}),
        ({"c": FULL_DISK}, {"c": FULL_DISK | {"cluster_id": "another"}}),
        ({"a": {"database": "SQLite 3.50"}, "c": {"database": "SQLite 3.40"}}, {"c": REFUSED}),
    ],
)
def test_a_problem_that_another_one_hides_is_not_resolved(inbox, before, after):
    assert len(inbox.after(2000, **before)) == 1
    [mail] = inbox.after(300, **after)
    assert "Resolved" not in mail.body


def test_a_backup_that_fails_under_each_leader_is_one_problem(inbox):
    backups = {"last_backup": {"storage": "backups"}, "schedule": {"has_failed": True}}
    failing = {"parts": {"backups": backups}, "warnings": [{"code": "job_failed", "text": "backup: no space"}]}
    [mail] = inbox.after(200, b=failing)
    assert "backups cannot be found" in mail.subject
    assert inbox.after(300, b={"role": "follower"}, c=failing | {"role": "leader", "current_term": 4}) == []
    assert len(inbox.after(100, b={"role": "follower"}, c={"role": "leader", "current_term": 4})) == 1


def test_tables_that_need_a_migration_are_one_problem_whichever_leader_reads_them():
    def keys(node_id):
        return problems_in(replace(cluster(), conditions=[describe_condition("unreadable_table", node_id)])).keys()

    assert keys("a") == keys("b")


def test_a_drained_host_has_half_an_hour_even_if_it_is_down(inbox):
    inbox.state.note_drained("c", True, inbox.now + 1)
    assert inbox.after(1800, c=REFUSED) == []
    assert len(inbox.after(100, c=REFUSED)) == 1


def test_an_outdated_observation_does_not_end_a_drain(inbox):
    inbox.state.note_drained("c", True, inbox.now + 5)
    inbox.state.note_drained("c", False, inbox.now + 4)
    assert inbox.after(600, c=REFUSED) == []


def test_an_upgrade_is_not_mailed(inbox):
    old, new = {"database": "SQLite 3.40"}, {"database": "SQLite 3.50"}
    assert inbox.after(1800, a=new, b=new, c=old) == []
    [mail] = inbox.after(3600, a=new, b=new, c=old)
    assert "different database releases" in mail.body


@pytest.mark.parametrize("code", ["diverged", "apply_fails", "may_differ", "job_failed"])
def test_no_mail_quotes_a_row_or_an_error_of_the_database(inbox, code):
    mails = inbox.after(100, c={"problems": [{"code": code, "text": "row 4915112345678"}]}) + inbox.after(100)
    assert len(mails) == 2
    assert "4915112345678" not in str(mails)


def test_a_subject_has_one_short_line(inbox):
    [mail] = inbox.after(100, c={"warnings": [{"code": "warning", "text": "backup:\nBcc: x " + "y " * 500}]})
    assert "\n" not in mail.subject
    assert len(mail.subject) < 150


def test_a_restarted_node_remembers_its_mails_and_survives_a_damaged_file(inbox, tmp_path):
    inbox.after(100, c=REFUSED)
    assert Inbox(tmp_path).after(600, c=REFUSED) == []
    (tmp_path / FILE_NAME).write_bytes(b"{")
    assert len(Inbox(tmp_path).after(600, c=REFUSED)) == 1


def test_the_leader_sends_or_else_the_first_node_that_is_left():
    assert sender_of(cluster(), ["b", "c"]) == "b"
    assert sender_of(cluster(a=NO_LEADER, b=REFUSED, c=REFUSED), []) == "a"
    drill = {"cluster_id": "drill-f00"}
    assert sender_of(cluster(a=drill, b=drill, c=drill), ["b", "c"]) is None


@pytest.mark.parametrize(
    ("options", "debug", "is_dedicated"), [({"MAIL_ADMINS": False}, False, True), ({}, True, True), ({}, False, False)]
)
def test_no_thread_runs_if_mail_is_off_with_debug_or_in_a_test(request, options, debug, is_dedicated):
    request.getfixturevalue("settings").DEBUG = debug
    assert list(components(NodeContext(settings(**options), None, None, None, True, is_dedicated))) == []
