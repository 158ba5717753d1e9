"""An operator follows a repair from the pages alone, on an English site and on a German one.

The tests leave screenshots of each step in their temporary directories.
"""

import re
import sqlite3
from contextlib import closing

import pytest

from tests.browser.pages import TOO_WIDE, Tab, add_calls, browser, follow, running_site, visit_every_page

__all__ = ["browser"]  # the fixture

pytestmark = [pytest.mark.long("browser"), pytest.mark.timeout(600)]

SETTINGS = {"en-us": "tests.browser.policy", "de": "tests.browser.german"}
VIEWS = [(1280, "light"), (390, "dark"), (320, "light")]
STOP, REPAIR, RUN = "stop the node", "python manage.py raft repair --database", "python manage.py raft run"
MANY_ENTRIES = """
from demo_site.bank.commands import pay_in
from demo_site.bank.models import Account

for balance in range(1000):
    Account.objects.filter(name="Bob").update(balance=balance + 1)
pay_in.propose(name="Ada", amount=1234)
"""
# Words that Django translates, and numbers such as 0,04 and 1.117.
GERMAN = re.compile(r"\b(Nach|Ändern|Alle|Suchen|Aktion|Ausführen|ausgewählt|Benutzer|und|Ja|Uhr)\b|\d,\d\d?\b")
# The words of the list that a line break has split.
BROKEN_WORDS = """() => {
    const texts = document.createTreeWalker(document.querySelector("#result_list tbody"), NodeFilter.SHOW_TEXT);
    const broken = [];
    while (texts.nextNode()) {
        for (const word of texts.currentNode.data.matchAll(/[a-z]+/gi)) {
            const range = new Range();
            range.setStart(texts.currentNode, word.index);
            range.setEnd(texts.currentNode, word.index + word[0].length);
            if (range.getClientRects().length > 1) broken.push(word[0]);
        }
    }
    return broken;
}"""


@pytest.fixture(scope="module", params=SETTINGS)
def site(request, tmp_path_factory):
    with running_site(tmp_path_factory.mktemp("site"), settings_module=SETTINGS[request.param]) as site:
        site.language = request.param
        add_calls(site)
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


def divergences(tab):
    """Return the node and the steps of each item under "Needs attention" that is not about scheduled calls."""
    items = tab.page.locator("#rl-attention li").filter(has=tab.page.locator("strong")).all()
    return [(item.locator("strong").inner_text(), item.locator("span + code").all_inner_texts()) for item in items]


def compare(tab, verdict):
    tab.open("consistency")
    follow(tab, "input[value='Compare the rows of all nodes']")
    tab.wait_for_text(".rl-health", verdict)


def test_a_repair_is_followed_from_the_divergence_to_the_green_page(site, open_tab, tmp_path):
    other, edited = site.followers
    name = edited.node_id
    tab, own_tab = open_tab(other), open_tab(edited)

    def check_every_page(step, steps, state):
        for page in ("cluster", "consistency"):
            tab.open(page)
            assert divergences(tab) == [(f"{name}:", steps)], page
            assert tab.text("#content").count("raft repair") == 1, page
            look_at(tab, tmp_path / f"{step}-{page}")
        tab.open("members")
        assert tab.text(f"tr[data-node={name}] [data-label=Role]") == state
        look_at(tab, tmp_path / f"{step}-members")

    with closing(sqlite3.connect(edited.database, timeout=30)) as raw, raw:
        raw.execute("UPDATE bank_account SET balance = 7 WHERE name = 'Ada'")
    compare(tab, f"The data on {name} differs")
    site.leader.shell("from demo_site.bank.commands import pay_in; pay_in.propose(name='Ada', amount=1)")
    site.wait_for(lambda found: name in found[other.node_id]["differing_peers"], 60, "a peer knows the verdict")
    site.wait_for(lambda found: "diverged" in found[other.node_id]["differing_peers"][name], 60, "it is the node's own")
    check_every_page("diverged", [STOP, REPAIR, RUN], "diverged")

    assert own_tab.page.goto(f"{own_tab.address}/admin/bank/account/").status == 503
    assert "out of service, because its database has diverged" in own_tab.text(".errornote")
    assert divergences(own_tab) == [(f"{name}:", [STOP, REPAIR, RUN])]
    look_at(own_tab, tmp_path / "outage")

    edited.stop()
    check_every_page("stopped", [REPAIR, RUN], "diverged, not responding")

    tab.open("cluster")
    edited.manage("raft", "repair", "--database", "--noinput", "--move-aside")
    edited.start()
    tab.wait_for_text("#rl-health", "3 of 3 up")
    assert divergences(tab) == []
    site.wait_all_applied()
    tab.open("consistency")
    assert "This result is outdated" in tab.text("#rl-compared")
    assert tab.page.is_visible(".rl-health.rl-unknown")
    assert not re.search("differs|diverged|raft repair", tab.text("#content"))
    look_at(tab, tmp_path / "repaired-consistency")

    compare(tab, "a, b, c are identical")
    assert tab.page.is_visible(".rl-health.rl-well")
    assert own_tab.page.reload().status == 200


def test_a_transfer_to_a_node_that_has_just_died_says_that_it_failed(site, open_tab, tmp_path):
    other, dead = site.followers
    tab = open_tab(other)
    tab.open("members")
    follow(tab, f"button[aria-label='Make leader: {dead.node_id}']")
    dead.kill()
    follow(tab, ".raftlog input[type=submit]")
    assert f"failed: {dead.node_id} did not take over" in tab.text(".messagelist .error [lang=en]")
    look_at(tab, tmp_path / "transfer-failed")


def test_a_call_that_is_run_again_says_how_it_ended(site, open_tab):
    tab = open_tab(site.leader)
    tab.page.goto(f"{tab.address}/admin/raftlog/scheduledcall/?state=failed")
    follow(tab, "tbody th a")
    follow(tab, "button[value=run_now]")
    follow(tab, ".raftlog input[type=submit]")
    assert tab.text(".messagelist .error").startswith("1 call failed with ")


def test_the_content_is_english_inside_the_sites_frame(site, open_tab, tmp_path):
    site.leader.shell(MANY_ENTRIES)
    tab = open_tab(site.leader)
    tab.open("log")
    index = tab.page.locator(".rl-log tbody th").first.inner_text()
    assert re.fullmatch(r"1,\d{3}", index)
    tab.page.fill("#rl-search [name=q]", f"{index} amount=1234")
    follow(tab, "#rl-search button")
    assert tab.page.locator(".rl-log tbody th").all_inner_texts() == [index]

    for name in visit_every_page(tab):
        assert tab.page.get_attribute("html", "lang") == site.language
        assert ("Abmelden" in tab.page.text_content("#user-tools")) == (site.language == "de")
        if tab.page.is_visible("#result_list"):
            assert tab.page.evaluate(BROKEN_WORDS) == [], name
            tab.page.locator(".action-select").first.check()
            assert tab.text(".action-counter").endswith(" selected")
        english = " ".join(tab.page.locator("#content [lang=en]").all_text_contents())
        assert not GERMAN.findall(english), name
        assert set(tab.page.text_content("#content").split()) <= set(english.split()), name
        look_at(tab, tmp_path / name)
