"""Nodes of the demo site with users of three kinds, and a browser's tab in which the cluster's pages are looked at."""

import os
import re
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests import services
from tests.hosts import HostCluster
from tests.waiting import wait_until

TIMEOUT = 60_000  # ms
ROOT = Path(__file__).parents[2]
IMAGES = ROOT / "docs" / "images"

USERS = """
from django.contrib.auth.models import Permission, User
User.objects.create_superuser("admin", "admin@example.com", "admin")
viewer = User.objects.create_user("viewer", password="viewer", is_staff=True)
viewer.user_permissions.add(Permission.objects.get(codename="view_cluster"))
User.objects.create_user("unprivileged", password="unprivileged", is_staff=True)
"""
CALLS = """
from datetime import timedelta
from demo_site.bank.commands import open_account, pay_in, transfer

open_account.propose(name="Ada", balance=700)
open_account.propose(name="Bob")
for days, name in enumerate(["Ada", "Bob"], start=1):
    pay_in.using(run_after=timedelta(days=days), schedule_key=f"salary-{name}").schedule(name=name, amount=2500)
transfer.using(schedule_key="rent").schedule(source="Ada", target="Bob", amount=900)
"""


@contextmanager
def running_site(directory, nodes=3, cluster_class=HostCluster, **options):
    """The nodes and their users."""
    services.chromium()
    with cluster_class(nodes, directory, **options) as site:
        site.begin()
        site.leader.shell(USERS)
        site.wait_all_applied(60)
        yield site


def add_calls(site):
    """Give the pages of scheduled calls and of schedules something to show."""
    site.leader.shell(CALLS)
    site.wait_for(lambda statuses: "call has failed" in str(statuses), 60, "the transfer has failed")
    # The leader finds the table of schedules up to ten seconds after the first `migrate`.
    wait_until(lambda: site.leader.query("SELECT command FROM raftlog_schedule"), "the schedule is recorded")
    site.wait_all_applied()


class Tab:
    """A page of the browser, logged in on one node."""

    def __init__(self, page, address, user="admin"):
        self.page = page
        self.address = address
        page.set_default_timeout(TIMEOUT)
        page.goto(f"{address}/admin/login/?next=/admin/")
        page.fill("#id_username", user)
        page.fill("#id_password", user)
        page.click("input[type=submit]")
        page.wait_for_selector("#user-tools")

    def open(self, name=""):
        path = "" if name == "cluster" else f"{name}/" if name else ""
        return self.page.goto(f"{self.address}/admin/raftlog/cluster/{path}")

    def wait_until_live(self):
        """Wait for a report over the WebSocket. Polling says something else."""
        self.wait_for_text(".rl-live.rl-on", "Live.")

    def text(self, selector):
        return re.sub(r"\s+", " ", self.page.inner_text(selector)).strip()

    def wait_for_text(self, selector, text, timeout=TIMEOUT):
        self.page.wait_for_function(
            "([selector, text]) => [...document.querySelectorAll(selector)].some((e) => e.textContent.includes(text))",
            arg=[selector, text],
            timeout=timeout,
        )

    def shoot(self, directory, name, *, full_page=True):
        """Take a picture. With RAFTLOG_SCREENSHOTS, it also replaces the one of that name in docs/images."""
        self.page.screenshot(path=str(directory / f"{name}.png"), full_page=full_page)
        if os.environ.get("RAFTLOG_SCREENSHOTS") and (IMAGES / f"{name}.png").exists():
            self.page.screenshot(path=str(IMAGES / f"{name}.png"), full_page=full_page)


PAGES = ["cluster", "members", "activity", "log", "commands", "elections", "sessions", "consistency"]
TOO_WIDE = "[...document.querySelectorAll('html, .rl-scroll')].filter((e) => e.scrollWidth > e.clientWidth).length"


def follow(tab, selector):
    with tab.page.expect_navigation():
        tab.page.click(selector)


def visit_every_page(tab):
    """Yield the name of each page while it is open."""
    for name in PAGES:
        tab.open(name)
        yield name
    tab.open("log")
    follow(tab, ".rl-log tr:has-text('open_account') th a")
    yield "log-entry"
    for action in ("remove", "replace"):
        tab.open("members")
        follow(tab, f"button[value={action}]")
        yield action
    tab.page.goto(f"{tab.address}/admin/raftlog/scheduledcall/")
    yield "scheduled"
    follow(tab, "tbody a:has-text('bank.transfer')")
    yield "scheduled-call"
    follow(tab, "button[value=cancel]")
    assert "This call will be deleted" in tab.text(".raftlog")
    yield "scheduled-cancel"
    tab.page.goto(f"{tab.address}/admin/raftlog/schedule/")
    yield "schedules"


@pytest.fixture(scope="module")
def browser():
    path = services.chromium()
    from playwright.sync_api import sync_playwright

    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=path, args=["--no-sandbox", "--disable-gpu"])
        yield browser
        browser.close()
