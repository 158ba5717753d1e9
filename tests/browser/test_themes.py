"""Every page works under Django's own admin and under popular themes, which replace its templates and styles.

The tests leave a screenshot of each page in their temporary directories, and a dark one if RAFTLOG_SCREENSHOTS is set.
"""

import os

import pytest

from tests.browser.pages import Tab, add_calls, browser, follow, running_site, visit_every_page
from tests.browser.themes import THEMES

__all__ = ["browser"]  # the fixture

pytestmark = [pytest.mark.long("browser"), pytest.mark.timeout(600)]

STYLE = "(element, name) => getComputedStyle(element)[name]"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("site")
    with running_site(directory, len(THEMES), settings_module="tests.browser.theme_settings") as site:
        add_calls(site)
        yield site


@pytest.fixture(scope="module", params=THEMES)
def tab(request, browser, site):
    addresses = dict(zip(THEMES, (node.http_address for node in site), strict=True))
    with browser.new_context(viewport={"width": 1366, "height": 768}) as context:
        tab = Tab(context.new_page(), addresses[THEMES[0]])  # the session is valid on every node
        tab.address = addresses[request.param]
        yield tab


@pytest.fixture(params=["light", "dark"] if os.environ.get("RAFTLOG_SCREENSHOTS") else ["light"])
def shoot(request, tab, tmp_path):
    """Choose a colour scheme, which some themes read only when a page loads. Return a function that takes a picture."""
    tab.page.emulate_media(color_scheme=request.param)
    return lambda name: tab.page.screenshot(path=tmp_path / f"{name}-{request.param}.png", animations="disabled")


def choose_action(tab, action):
    tab.page.goto(f"{tab.address}/admin/raftlog/schedule/")
    tab.page.check("input.action-select")
    tab.page.select_option("select[name=action]", action)


def test_a_schedule_is_paused_and_resumed(tab, shoot):
    choose_action(tab, "pause")
    follow(tab, "[name=index]")
    follow(tab, ".raftlog [type=submit]")
    assert "Paused by admin" in tab.text("tr:has(.action-select)")
    choose_action(tab, "resume")
    shoot("paused")
    follow(tab, "[name=index]")
    assert "Paused" not in tab.text("tr:has(.action-select)")


def test_every_page_opens_and_is_styled(tab, shoot):
    for name in visit_every_page(tab):
        assert tab.page.evaluate("performance.getEntriesByType('navigation')[0].responseStatus") == 200, name
        shoot(name)
        for cell in tab.page.locator(".raftlog td").all()[:1]:
            assert cell.evaluate(STYLE, "borderBottomWidth") == "1px", name
        for button in tab.page.locator(".raftlog .button, .raftlog [type=submit]").all()[:1]:
            assert button.evaluate(STYLE, "paddingLeft") != "0px", name


def test_the_diagram_has_its_colours(tab):
    tab.open("cluster")
    fills = tab.page.eval_on_selector_all(".rl-node ellipse", "(all) => all.map((e) => getComputedStyle(e).fill)")
    assert len(set(fills)) > 1
    assert "rgb(0, 0, 0)" not in fills


def test_the_log_is_filtered_and_searched(tab):
    def rows():
        return tab.page.locator(".rl-what").all_inner_texts()

    tab.open("log")
    everything = rows()
    follow(tab, "#rl-filters a:text-is('bank.open_account')")
    assert len(rows()) == 2
    tab.page.fill("#rl-search [name=q]", "bob")
    follow(tab, "#rl-search button")
    [row] = rows()
    assert "open_account" in row
    assert "Bob" in row
    assert "bank.open_account" in tab.page.locator("#rl-filters [aria-current]").all_inner_texts()
    tab.page.fill("#rl-filters input[type=text][name=actor]", "viewer")
    with tab.page.expect_navigation():
        tab.page.keyboard.press("Enter")
    assert rows() == []
    follow(tab, "text=Clear all filters")
    assert rows() == everything


def test_each_node_has_another_theme(browser, site):
    with browser.new_context() as context:
        page, looks = context.new_page(), set()
        for node in site:
            page.goto(f"{node.http_address}/admin/login/")
            looks.add(page.evaluate("[...document.styleSheets].map((s) => s.ownerNode.getAttribute('href')).join()"))
    assert len(looks) == len(THEMES)
