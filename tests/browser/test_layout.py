"""Every page is laid out as the admin's own pages are, whose markup and styles differ between Django's versions.

The tests leave a screenshot of each page in their temporary directories.
"""

import pytest

from tests.browser.pages import TOO_WIDE, Tab, add_calls, browser, follow, running_site, visit_every_page
from tests.browser.policy import violations_of

__all__ = ["browser"]  # the fixture

pytestmark = [pytest.mark.long("browser"), pytest.mark.timeout(600)]

PHONE, TABLET, DESKTOP = 390, 900, 1400  # widths in pixels
TRANSFERS = """
from demo_site.bank.commands import transfer

for month in range(1, 7):
    transfer.propose(source="Ada", target="Bob", amount=10, reference=f"Rent for the desk by the window, 2027-{month}")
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
        add_calls(site)
        yield site


@pytest.fixture
def tab(browser, site):
    with browser.new_context(viewport={"width": DESKTOP, "height": 800}) as context:
        yield Tab(context.new_page(), site.followers[0].http_address)


def resize_to(tab, *widths):
    for width in widths:
        tab.page.set_viewport_size({"width": width, "height": 800})
        yield width


def test_every_page_has_the_admins_breadcrumbs_and_fits_the_window(tab, tmp_path):
    tab.page.goto(f"{tab.address}/admin/auth/user/")
    expected = {width: tab.page.evaluate(BREADCRUMBS) for width in resize_to(tab, PHONE, DESKTOP)}
    violations = violations_of(tab.page)
    for name in visit_every_page(tab):
        for width in resize_to(tab, PHONE, DESKTOP):
            tab.page.screenshot(path=tmp_path / f"{name}-{width}.png", full_page=True, caret="initial")
            assert tab.page.evaluate(BREADCRUMBS) == expected[width], (name, width)
            assert tab.page.evaluate(TOO_WIDE) == 0, (name, width)
        assert tab.page.eval_on_selector_all(".rl-tabs a, a.button", UNDERLINED) == [], name
    assert violations == []


def test_the_scheduled_calls_are_laid_out_like_the_list_of_users(tab):
    def measure(path):
        tab.page.goto(f"{tab.address}/admin/{path}/")
        return {width: tab.page.evaluate(CHANGE_LIST) for width in resize_to(tab, PHONE, TABLET, DESKTOP)}

    expected = measure("auth/user")
    assert measure("raftlog/scheduledcall") == expected


def test_a_laptop_shows_six_calls_with_four_arguments_beside_the_filters(tab, site, tmp_path):
    site.leader.shell(TRANSFERS)
    site.wait_all_applied()
    tab.page.set_viewport_size({"width": 1366, "height": 768})
    tab.page.goto(f"{tab.address}/admin/raftlog/cluster/log/?command=bank.transfer&outcome=succeeded")
    tab.page.screenshot(path=tmp_path / "laptop.png", caret="initial")
    sixth, filters = tab.page.locator(".rl-log tbody tr").nth(5).bounding_box(), tab.page.locator("#rl-filters")
    assert sixth["y"] + sixth["height"] <= 768
    assert sixth["x"] + sixth["width"] <= filters.bounding_box()["x"]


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
