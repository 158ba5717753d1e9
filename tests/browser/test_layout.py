"""Every page is laid out as the admin's own pages are, whose markup and styles differ between Django's versions.

The tests leave a screenshot of each page in their temporary directories.
"""

import pytest

from tests.browser.pages import PAGES, TOO_WIDE, Tab, browser, running_site
from tests.browser.policy import violations_of

__all__ = ["browser"]  # the fixture

pytestmark = [pytest.mark.long("browser"), pytest.mark.timeout(600)]

PHONE, TABLET, DESKTOP = 390, 900, 1400  # widths in pixels
CALLS = """
from datetime import timedelta
from demo_site.bank.commands import open_account, pay_in, transfer

open_account.propose(name="Ada", balance=700)
open_account.propose(name="Bob")
for days, name in enumerate(["Ada", "Bob"], start=1):
    pay_in.using(run_after=timedelta(days=days), schedule_key=f"salary-{name}").schedule(name=name, amount=2500)
transfer.using(schedule_key="rent").schedule(source="Ada", target="Bob", amount=900)
"""
BREADCRUMBS = """() => {
    const bar = document.querySelector(".breadcrumbs"), link = bar.querySelector("a");
    const {x, y} = link.getBoundingClientRect();
    return [getComputedStyle(bar).backgroundColor, getComputedStyle(link).color, x, y];
}"""
UNDERLINED = "(links) => links.filter((a) => getComputedStyle(a).textDecorationLine !== 'none').map((a) => a.text)"
CHANGE_LIST = """() => {
    const box = (selector) => document.querySelector(selector).getBoundingClientRect();
    const [search, results, filters] = ["#toolbar", "#changelist .results", "#changelist-filter"].map(box);
    return {
        edges: [search, results, filters].map((each) => [Math.round(each.left), Math.round(each.right)]),
        resultsAreBelowSearch: results.top >= search.bottom,
        filtersAreLevelWithSearch: filters.top === search.top,
    };
}"""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with running_site(tmp_path_factory.mktemp("site"), settings_module="tests.browser.policy") as site:
        site.leader.shell(CALLS)
        site.wait_for(lambda statuses: "call has failed" in str(statuses), 60, "the transfer has failed")
        site.wait_all_applied()
        yield site


@pytest.fixture
def tab(browser, site):
    with browser.new_context(viewport={"width": DESKTOP, "height": 800}) as context:
        yield Tab(context.new_page(), site.followers[0].http_address)


def follow(tab, selector):
    with tab.page.expect_navigation():
        tab.page.click(selector)


def resize_to(tab, *widths):
    for width in widths:
        tab.page.set_viewport_size({"width": width, "height": 800})
        yield width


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
    follow(tab, "#result_list tbody th a")
    yield "scheduled-call"
    follow(tab, "button[value=cancel]")
    assert "This call will be deleted" in tab.text("#content")
    yield "scheduled-cancel"


def test_every_page_has_the_admins_breadcrumbs_and_fits_the_window(tab, tmp_path):
    tab.page.goto(f"{tab.address}/admin/auth/user/")
    expected = {width: tab.page.evaluate(BREADCRUMBS) for width in resize_to(tab, PHONE, DESKTOP)}
    violations = violations_of(tab.page)
    for name in visit_every_page(tab):
        for width in resize_to(tab, PHONE, DESKTOP):
            tab.page.screenshot(path=tmp_path / f"{name}-{width}.png", full_page=True, caret="initial")
            assert tab.page.evaluate(BREADCRUMBS) == expected[width], (name, width)
            assert tab.page.evaluate(TOO_WIDE) == 0, (name, width)
        assert tab.page.eval_on_selector_all(".rl-tabs a, a.button, .closelink", UNDERLINED) == [], name
    assert violations == []


def test_the_lists_are_laid_out_like_the_list_of_users(tab):
    def measure(path):
        tab.page.goto(f"{tab.address}/admin/{path}/")
        return {width: tab.page.evaluate(CHANGE_LIST) for width in resize_to(tab, PHONE, TABLET, DESKTOP)}

    expected = measure("auth/user")
    assert measure("raftlog/cluster/log") == expected
    assert measure("raftlog/scheduledcall") == expected


def test_a_failed_call_is_shown_beside_the_diagram_with_a_link_and_is_listed_first(tab, tmp_path):
    tab.open("cluster")
    assert tab.page.is_visible("#rl-attention a")
    tab.wait_until_live()
    assert "3 of 3 up" in tab.text("#rl-health.rl-warned")
    attention, diagram = (tab.page.locator(each).bounding_box() for each in ("#rl-attention", ".rl-picture"))
    assert attention["x"] + attention["width"] <= diagram["x"]
    follow(tab, "#rl-attention a:text-is('View the failed calls')")
    states = tab.page.locator("#result_list .field-state")
    assert [text.split()[0] for text in states.all_inner_texts()] == ["Failed"]
    follow(tab, "text=Clear all filters")
    assert [text.split()[0] for text in states.all_inner_texts()] == ["Failed", "Waiting", "Waiting"]
    tab.page.set_viewport_size({"width": 1700, "height": 600})
    tab.shoot(tmp_path, "scheduled", full_page=False)
