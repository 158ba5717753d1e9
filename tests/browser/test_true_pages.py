"""On PostgreSQL, with replicated logins and a nonce-only policy, the pages work, fit a phone and have true times."""

import time
from datetime import UTC, datetime, timedelta

import pytest

from tests.browser.pages import TOO_WIDE, Tab, add_calls, browser, follow, running_site, visit_every_page
from tests.browser.policy import violations_of
from tests.processes.postgresql_hosts import PostgresqlCluster

__all__ = ["browser"]  # the fixture

pytestmark = [pytest.mark.long("browser"), pytest.mark.postgresql, pytest.mark.timeout(600)]

IDLE = 6  # seconds
LONG_NAME = "UPDATE raftlog_scheduledcall SET command = command || repeat('_of_the_month', 6) WHERE failed_at = 0"
# The cells that are not wholly inside the window.
CUT_OFF = """[...document.querySelectorAll('#result_list tbody :is(th, td)')]
    .filter((cell) => cell.getBoundingClientRect().right > cell.closest('.results').getBoundingClientRect().right + 1)
    .map((cell) => cell.className)"""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    options = {"cluster_class": PostgresqlCluster, "settings_module": "tests.browser.nonce_policy"}
    with running_site(tmp_path_factory.mktemp("site"), **options) as site:
        add_calls(site)
        yield site


@pytest.fixture
def tab(browser, site):
    with browser.new_context(viewport={"width": 1280, "height": 800}) as context:
        page = context.new_page()
        violations = violations_of(page)
        yield Tab(page, site.followers[0].http_address)
    assert violations == []


def test_every_page_has_its_styles_and_fits_a_phone(tab, tmp_path):
    tab.page.set_viewport_size({"width": 390, "height": 800})
    tab.page.emulate_media(color_scheme="dark")
    for name in visit_every_page(tab):
        tab.page.screenshot(path=tmp_path / f"{name}.png", full_page=True, caret="initial")
        assert not tab.page.is_visible(".rl-unstyled"), name
        assert (tab.page.evaluate(TOO_WIDE), tab.page.evaluate(CUT_OFF)) == (0, []), name


def test_a_long_name_of_a_command_leaves_room_for_the_state(tab, site, tmp_path):
    site.leader.shell(f"from django.db import connection; connection.cursor().execute({LONG_NAME!r})")
    tab.page.goto(f"{tab.address}/admin/raftlog/scheduledcall/")
    tab.page.screenshot(path=tmp_path / "long-name.png", caret="initial")
    assert tab.page.evaluate(CUT_OFF) == []


def newest_change(tab, text):
    """Wait for the change without reloading the page, and return its time and its author."""
    tab.wait_for_text("#rl-history tbody tr:first-child", text)
    shown, author = tab.page.locator("#rl-history tbody tr:first-child td").all_inner_texts()
    return datetime.strptime(shown, "%Y-%m-%d %H:%M:%S%z"), author


def after_idle_period():
    time.sleep(IDLE)
    return datetime.now(UTC) - timedelta(seconds=1)  # the pages show whole seconds


def test_the_history_follows_live_with_each_changes_own_time(tab, site, tmp_path):
    leader, (here, other) = site.leader, site.followers
    tab.open("members")
    tab.wait_until_live()
    for subcommand, text in [("demote", "a learner"), ("promote", "a voter")]:
        earliest = after_idle_period()
        leader.manage("raft", subcommand, other.node_id, "--noinput")
        assert earliest <= newest_change(tab, f"Make {other.node_id} {text}")[0] <= datetime.now(UTC)

    earliest = after_idle_period()
    follow(tab, f"button[aria-label='Make leader: {here.node_id}']")
    follow(tab, "input[type=submit]")
    first_change = tab.page.locator("#rl-history tbody th").first
    first_change.filter(has_not_text="(requested)").filter(has_text="Transfer").wait_for()
    assert first_change.inner_text() == f"Transfer leadership to {here.node_id}"
    moment, author = newest_change(tab, "Transfer")
    assert earliest <= moment <= datetime.now(UTC)
    assert author.startswith("admin in the admin")
    tab.page.screenshot(path=tmp_path / "history.png", full_page=True, caret="initial")

    leader = site.leader
    earliest = after_idle_period()
    leader.kill()
    site.wait_for(
        lambda statuses: any(each and each["role"] == "leader" for each in statuses.values()), 60, "a new leader"
    )
    tab.page.goto(f"{site.leader.http_address}/admin/raftlog/cluster/log/?kind=all")
    no_op = tab.page.locator(".rl-log tr:has-text('No-op') time").first
    assert earliest <= datetime.fromisoformat(no_op.get_attribute("datetime")) <= datetime.now(UTC)
