"""On an English site and on a German one, raftlog's content is English, and fits a narrow phone."""

import re

import pytest

from tests.browser.pages import add_calls, browser, follow, visit_every_page
from tests.browser.two_languages import look_at, open_tab, site

__all__ = ["browser", "open_tab", "site"]  # the fixtures

pytestmark = [pytest.mark.long("browser"), pytest.mark.timeout(600)]

MANY_ENTRIES = """
from demo_site.bank.commands import open_account
from demo_site.bank.models import Account

for balance in range(1000):
    Account.objects.filter(name="Bob").update(balance=balance + 1)
open_account.propose(name="Cy", balance=1234)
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


@pytest.fixture(scope="module", autouse=True)
def calls(site):
    add_calls(site)


def test_a_call_that_is_run_again_says_how_it_ended(site, open_tab):
    tab = open_tab(site.leader)
    tab.page.goto(f"{tab.address}/admin/raftlog/scheduledcall/?state=failed")
    follow(tab, "#result_list tbody th a")
    follow(tab, "button[value=run_now]")
    follow(tab, ".raftlog input[type=submit]")
    assert tab.text(".messagelist .error").startswith("1 call failed with ")


def test_the_content_is_english_inside_the_sites_frame(site, open_tab, tmp_path):
    site.leader.shell(MANY_ENTRIES)
    tab = open_tab(site.leader)
    tab.open("log")
    index = tab.page.locator(".rl-log tbody tr:has-text('balance=1234') th").inner_text()
    assert re.fullmatch(r"1,\d{3}", index)
    tab.page.fill("#rl-search [name=q]", f"{index} balance=1234")
    follow(tab, "#rl-search button")
    tab.page.wait_for_selector("#rl-stopped", state="detached")  # the search continues by itself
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
