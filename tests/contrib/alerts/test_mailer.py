"""The mailers of three nodes, with made-up statuses, a controlled clock and a real SMTP server."""

import threading
from concurrent.futures import wait
from types import SimpleNamespace

import msgspec
import pytest
from aiosmtpd.controller import Controller

from raftlog.contrib.alerts import mailer
from raftlog.contrib.alerts.mailer import REPORT_INTERVAL, Mailer
from raftlog.contrib.alerts.shared_state import FILE_NAME, Flag
from raftlog.testing.processes import free_ports
from tests.contrib.alerts.inbox import Inbox
from tests.contrib.alerts.reports import NO_LEADER, cluster
from tests.operations.status.reports import REFUSED
from tests.operations.status.reports import settings as raft_settings

HOUR, DAY = 3600, 86_400
C_LEADS = {"role": "leader", "current_term": 4}


class ReleasedState(msgspec.Struct):
    """AlertState, as 0.2.0 declares it."""

    mailed: dict[str, Flag] = {}
    drained: dict[str, Flag] = {}


def failed_calls(count, latest):
    failures = {"calls": {"count": count, "latest": latest}}
    return {"warnings": [{"code": "failed_calls", "text": f"{count} calls have failed", "failures": failures}]}


def exhausted(**latest_by_path):
    failures = {path: {"count": 1, "latest": latest} for path, latest in latest_by_path.items()}
    return {"parts": {"tasks": {"exhausted": dict.fromkeys(latest_by_path, 1), "failures": {"exhausted": failures}}}}


class Site:
    def __init__(self, directory, inbox):
        self.directory, self.inbox, self.now = directory, inbox, 1.8e9
        self.report, self.running, self.waits_for_mail = cluster(), "abc", True
        self.mailers = {}
        for node_id in "abc":
            (directory / node_id).mkdir()
            self.restart(node_id)

    def restart(self, node_id):
        configuration = SimpleNamespace(servers={}, cluster_id="f00")
        service = SimpleNamespace(died=None, state=SimpleNamespace(raft=SimpleNamespace(configuration=configuration)))
        settings = raft_settings(NODE_ID=node_id, DATA_DIR=self.directory / node_id)
        self.mailers[node_id] = Mailer(settings, service, self.send)

    def send(self, peer, request):
        if peer not in self.running:
            raise REFUSED
        return self.mailers[peer]._exchange(request)

    def after(self, seconds, step=REPORT_INTERVAL, **changes):
        """Return the bodies of the mails of some seconds in which the cluster has these changes."""
        self.report = cluster(**changes)
        self.running = [row.node_id for row in self.report.members if row.reachable]
        for _ in range(round(seconds / step)):
            self.now += step
            for node in map(self.mailers.get, self.running):
                node._check()
                if node._delivery and self.waits_for_mail:
                    wait([node._delivery.sent])
                    node._finish_delivery()
        return [self.inbox.next_body() for _ in range(self.inbox.qsize())]


@pytest.fixture
def site(tmp_path, settings, monkeypatch):
    [port] = free_ports(1)
    server = Controller(Inbox(), hostname="127.0.0.1", port=port)
    server.start()
    settings.ADMINS = ["operator@example.com"]
    options = {"host": "127.0.0.1", "port": port}
    settings.MAILERS = {"default": {"BACKEND": "django.core.mail.backends.smtp.EmailBackend", "OPTIONS": options}}
    site = Site(tmp_path, server.handler)
    clock = SimpleNamespace(monotonic=lambda: site.now, wall_seconds=lambda: site.now)
    monkeypatch.setattr(mailer, "clock", clock)
    monkeypatch.setattr(mailer, "collect", lambda settings, ask: site.report)
    yield site
    server.stop()


@pytest.mark.long("integration")
def test_a_thousand_failures_in_an_hour_give_three_mails(site):
    mails = []
    for number in range(1, 1001):
        mails += site.after(3.6, step=3.6, b=failed_calls(number, site.now))
    assert len(mails) == 2
    [last] = site.after(2 * HOUR, step=120, b=failed_calls(1000, site.now))
    assert last.startswith("More failures: 1000 calls")


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (failed_calls(1, 5), failed_calls(2, 4)),  # by a clock that is behind
        (failed_calls(1, 5), failed_calls(1, 6)),  # the first was cancelled
        (exhausted(newsletter=5), exhausted(newsletter=5, charge=4)),
        (exhausted(charge=5), exhausted(charge=6)),
        ({"warnings": [{"code": "job_stuck", "text": "x"}]}, {"warnings": [{"code": "job_stuck", "text": "x"}] * 2}),
    ],
)
def test_a_further_failure_is_mailed_after_a_minute(site, before, after):
    assert len(site.after(100, b=before)) == 1
    assert site.after(60, b=after) == []
    [mail] = site.after(200, b=after)
    assert mail.startswith("More failures: ")


def test_discarding_a_failure_is_not_mailed(site):
    site.after(100, b=failed_calls(2, 6))
    assert site.after(200, b=failed_calls(1, 5)) == []


def test_a_new_leader_knows_which_failures_were_mailed_and_when(site):
    follower = {"role": "follower"}
    site.after(100, b=failed_calls(1, 5))
    site.restart("c")
    assert site.after(200, b=follower, c=C_LEADS | failed_calls(1, 5)) == []
    assert len(site.after(100, b=follower, c=C_LEADS | failed_calls(1, 6))) == 1
    assert site.after(HOUR - 200, step=100, b=failed_calls(1, 7)) == []
    assert len(site.after(300, step=100, b=failed_calls(1, 7))) == 1


def test_one_reminder_a_day_has_all_open_problems(site):
    site.after(HOUR, step=600, b=failed_calls(1, 5))
    site.after(HOUR, step=600, b=failed_calls(1, 5), c=REFUSED)
    mails = site.after(2 * DAY, step=HOUR, b=failed_calls(1, 5), c=REFUSED)
    assert [mail.count("Still open: ") for mail in mails] == [2, 2]


def test_a_problem_whose_mail_failed_is_reported_at_its_end_by_another_node(site, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(mailer, "mail_admins", lambda *arguments: 1 // 0)
        assert site.after(200, a=NO_LEADER, b=REFUSED, c=REFUSED) == []
    site.restart("a")
    [mail] = site.after(300)
    assert mail.startswith("Resolved: No majority")
    assert "The node a could not mail this on 2027-01-15 at 08:01 UTC" in mail


def test_the_late_mail_about_frozen_hosts_says_that_the_site_was_down(site, monkeypatch):
    frozen = TimeoutError("timed out")
    with monkeypatch.context() as patch:
        patch.setattr(mailer, "mail_admins", lambda *arguments: 1 // 0)
        site.after(200, a=NO_LEADER, b=frozen, c=frozen)
        health = site.report.health
    [mail] = site.after(300)
    assert health in mail


@pytest.fixture
def hanging(site, monkeypatch):
    """The attempts so far. Each hangs until its event is set, and then succeeds."""
    attempts, in_background = [], mailer.in_background

    def begin(name, deliver):
        attempts.append(released := threading.Event())
        return in_background(name, released.wait)

    monkeypatch.setattr(mailer, "in_background", begin)
    site.waits_for_mail = False
    yield attempts
    for each in attempts:
        each.set()


def test_a_hung_attempt_is_repeated_after_a_minute_and_counts_if_it_succeeds_late(site, hanging):
    site.after(70, c=REFUSED)
    assert len(hanging) == 1
    site.after(60, c=REFUSED)
    assert len(hanging) == 2
    hanging[0].set()
    wait([site.mailers["b"]._hung[0].sent])
    site.after(300, c=REFUSED)
    assert len(hanging) == 2


def test_attempts_that_hang_for_good_do_not_pile_up_each_minute(site, hanging):
    site.after(HOUR, step=60, c=REFUSED)
    assert len(hanging) < mailer.MAX_HUNG + 6


def test_a_problem_that_0_2_0_has_mailed_is_resolved(site):
    released = ReleasedState({"c/away": Flag(site.now, True, "c is down")})
    (site.directory / "a" / FILE_NAME).write_bytes(msgspec.json.encode(released))
    site.restart("a")
    assert site.after(200, c=REFUSED) == []
    [mail] = site.after(100)
    assert mail.startswith("Resolved: c is down")
