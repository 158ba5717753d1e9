"""Every page under a strict Content-Security-Policy, live and in both colour schemes: nothing is done against it."""

import pytest

from tests.browser.pages import PAGES, Tab, browser, running_site
from tests.browser.policy import POLICY, violations_of

__all__ = ["browser"]  # the fixture

pytestmark = pytest.mark.long("browser")

# The labels of buttons on the members' page. Each leads to a page that asks for confirmation.
CONFIRMATIONS = ["Demote", "Remove", "Make leader"]
FRAGMENT = '<div id="rl-fragment">'


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with running_site(tmp_path_factory.mktemp("site"), settings_module="tests.browser.policy") as site:
        yield site


@pytest.fixture
def open_tab(browser, site):
    """A tab, and the list of what its pages did against the policy."""
    contexts = []

    def open_tab():
        contexts.append(browser.new_context(viewport={"width": 1200, "height": 900}))
        page = contexts[-1].new_page()
        violations = violations_of(page)
        return Tab(page, site.leader.http_address), violations

    yield open_tab
    for context in contexts:
        context.close()


def opened(tab, answer):
    """Looked at in the light, then in the dark."""
    assert answer.status == 200
    assert answer.header_value("content-security-policy") == POLICY
    for scheme in ("light", "dark"):
        tab.page.emulate_media(color_scheme=scheme)
        tab.page.evaluate("new Promise((drawn) => requestAnimationFrame(() => requestAnimationFrame(drawn)))")


def test_no_page_of_the_cluster_does_anything_against_it(open_tab):
    tab, violations = open_tab()
    for name in PAGES:
        opened(tab, tab.open(name))
        if tab.page.query_selector("#rl-live"):
            tab.wait_until_live()
    tab.open("cluster")
    tab.wait_until_live()
    for name in ["writes", "latency", "lag"]:
        tab.page.wait_for_selector(f"#rl-chart-{name} polyline", state="attached")
    tab.open("log")
    tab.page.click(".rl-log tbody th a")
    tab.page.wait_for_selector(".rl-summary")
    tab.open("consistency")
    tab.page.click("input[value='Compare the rows of all nodes']")
    tab.wait_for_text(".rl-health", "a, b, c are identical at entry")
    assert violations == []


def test_no_page_that_asks_first_does_anything_against_it(open_tab):
    tab, violations = open_tab()
    for label in CONFIRMATIONS:
        tab.open("members")
        tab.page.click(f"button[aria-label^='{label}']")
        tab.page.wait_for_selector(".rl-confirm")
    tab.open("members")
    tab.page.click("button[aria-label^='Replace']")
    tab.page.fill("#id_by", "d")
    tab.page.fill("#id_address", "ws://127.0.0.1:1")
    tab.page.click("input[value='Replace…']")
    tab.page.wait_for_selector(".rl-confirm, .messagelist .error, .errorlist")
    tab.open("members")
    tab.page.click("#rl-add summary")
    tab.page.fill("#id_node_id", "d")
    tab.page.fill("#id_address", "nowhere")
    tab.page.click("input[value='Add…']")
    tab.page.wait_for_selector(".messagelist .error, .errorlist")
    assert violations == []


def test_no_page_of_the_bank_does_anything_against_it(open_tab):
    tab, violations = open_tab()
    opened(tab, tab.page.goto(f"{tab.address}/"))
    assert tab.page.evaluate("getComputedStyle(document.body).maxWidth") == "928px"  # its style sheet was let in
    tab.page.fill("input[name=name]", "Ada")
    tab.page.click("button[value=open]")
    tab.wait_for_text(".message", "Opened an account for Ada.")
    opened(tab, tab.page.goto(f"{tab.address}/admin/"))
    assert violations == []


AGAINST_IT = {
    "style-src-attr inline": '<p style="color: red">',
    "style-src-elem inline": "<style>p { color: red }</style>",
    "script-src-elem inline": "<script>window.here = true</script>",
    "img-src http://127.0.0.2:1/logo.png": '<img src="http://127.0.0.2:1/logo.png">',
}


def test_what_is_against_it_would_be_seen(open_tab):
    tab, violations = open_tab()
    inserted = "".join(AGAINST_IT.values())

    def insert(route):
        answer = route.fetch()
        route.fulfill(response=answer, body=answer.text().replace(FRAGMENT, inserted + FRAGMENT, 1))

    tab.page.route("**/admin/raftlog/cluster/", insert)
    tab.open("cluster")
    tab.page.wait_for_load_state("networkidle")
    for directive in AGAINST_IT:
        assert [each for each in violations if directive in each], directive
