"""Fixtures that run a test on an English site and on a German one."""

import pytest

from tests.browser.pages import TOO_WIDE, Tab, running_site

SETTINGS = {"en-us": "tests.browser.policy", "de": "tests.browser.german"}
VIEWS = [(1280, "light"), (390, "dark"), (320, "light")]


@pytest.fixture(scope="module", params=SETTINGS)
def site(request, tmp_path_factory):
    with running_site(tmp_path_factory.mktemp("site"), settings_module=SETTINGS[request.param]) as site:
        site.language = request.param
        yield site


@pytest.fixture
def open_tab(browser, site):
    site.restart_stopped()
    contexts = []

    def open_on(node):
        contexts.append(browser.new_context(viewport={"width": 1280, "height": 800}))
        return Tab(contexts[-1].new_page(), node.http_address)

    yield open_on
    for context in contexts:
        context.close()


def look_at(tab, path):
    """Check that the page fits each window, and leave it in the widest."""
    for width, scheme in reversed(VIEWS):
        tab.page.set_viewport_size({"width": width, "height": 800})
        tab.page.emulate_media(color_scheme=scheme)
        tab.page.screenshot(path=f"{path}-{width}.png", full_page=True, caret="initial", animations="disabled")
        assert tab.page.evaluate(TOO_WIDE) == 0, (path.name, width)
