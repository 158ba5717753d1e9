"""A visitor plays all scenes back to back on seven nodes, and then works in the bank's admin."""

import pytest

from tests.browser.pages import Tab, browser
from tests.browser.room_page import TIMEOUT, Demo, RoomPage

__all__ = ["browser"]  # the fixture

pytestmark = [pytest.mark.long("browser"), pytest.mark.timeout(900)]

LAST_SENTENCES = {
    "election": "is up to date again",
    "lonely": "now has the same log as the others",
    "most": "All nodes are back and have caught up",
    "split": "The network is repaired",
    "behind": "has caught up: the same entries",
}


@pytest.fixture
def demo(tmp_path):
    demo = Demo(tmp_path, 7)
    yield demo
    demo.close()


def test_after_all_scenes_back_to_back_an_account_can_be_saved(browser, demo):
    room = RoomPage(browser, demo.address()).open()
    scenes = room.page.eval_on_selector_all("[data-scene]", "(found) => found.map((each) => each.dataset.scene)")
    assert scenes == list(LAST_SENTENCES)
    for name, sentence in LAST_SENTENCES.items():
        room.page.click(f"[data-scene={name}]")
        room.page.wait_for_selector(f"[data-scene={name}][aria-pressed=true]")
        room.page.wait_for_selector(f"[data-scene={name}][aria-pressed=false]")
        assert sentence in room.page.inner_text("#lines li.scene"), room.story()

    tab = Tab(browser.new_page(), room.site("a").removesuffix("/"), user="demo").page
    tab.set_default_timeout(TIMEOUT)
    tab.goto(f"{room.site('a')}admin/bank/account/")
    tab.click("#result_list >> text=Ada")
    tab.locator("#note_set-group tr.form-row:not(.has_original, .empty-form) [name$=-text]").fill("Called")
    tab.click("[name=_continue]")
    assert "was changed successfully" in tab.inner_text(".messagelist")
    assert tab.locator(".has_original [value=Called]").count() == 1
    tab.close()
    room.page.close()
    assert demo.end() == 0, demo.text()
