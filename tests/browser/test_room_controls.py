"""The demo's page in a browser, with a scripted server in place of the nodes."""

import json
from urllib.parse import urlsplit

import pytest

from demo_site.room import files
from demo_site.room.entries import RecentEntries
from demo_site.room.labels import OTHER
from demo_site.room.scenes import scenes_for
from demo_site.room.view import health_of
from tests.browser.pages import TOO_WIDE, browser

__all__ = ["browser"]  # the fixture

pytestmark = pytest.mark.long("browser")

NODES = "abcdefg"
NODE = {"state": "up", "role": "follower", "term": 1, "leader": "a", "cut": False, "reaches": 7, "terms": [1] * 40}
NODE |= dict.fromkeys(["last", "stored", "committed", "applied"], 500)
VIEW = {f"node:{node_id}": NODE for node_id in NODES} | {
    "sites": dict.fromkeys(NODES, "/"),
    "scenes": [[name, scene.title, scene.point] for name, scene in scenes_for(7).items()],
    "scene": "",
    "pace": "slow",
    "leader": "a",
    "health": health_of(7, 7, 7, "a"),
}
# Records each action. The click's handler calls fetch() at once, so no action is still on its way after a click.
RECORD_ACTIONS = """
    window.actions = [];
    window.fetch = async (url, {body}) => { actions.push(JSON.parse(body).action); return {ok: true}; };
"""


@pytest.fixture
def show(browser):
    """A function that opens the page on a phone, with these changes to the view."""
    page = browser.new_page(viewport={"width": 390, "height": 664}, has_touch=True)

    def serve(route):
        file = files.find(urlsplit(route.request.url).path, "")
        route.fulfill(body=file.body, content_type=file.content_type)

    def show(**changes):
        page.route("**/*", serve)
        page.route_web_socket("**/events", lambda socket: socket.send(json.dumps(VIEW | changes)))
        page.add_init_script(RECORD_ACTIONS)
        page.goto("http://127.0.0.1/")
        page.wait_for_selector(".lane .cell.applied")
        return page

    yield show
    page.close()


@pytest.mark.parametrize("label", ["Kill a", "Cut off a", "Bring back b", None])
@pytest.mark.parametrize("how", ["click", "tap", "key"])
def test_a_double_click_is_one_action(show, label, how):
    page = show(**{"node:b": NODE | {"state": "killed"}})
    button = page.locator(f"[aria-label='{label}']" if label else "[data-scene=election]")
    if how == "click":
        button.dblclick()
    elif how == "tap":  # as from a browser that does not count taps
        button.evaluate("""(button) => [1, 2].forEach(() =>
            button.dispatchEvent(new PointerEvent("click", {bubbles: true, detail: 1, pointerType: "touch"})))""")
    else:
        button.focus()
        page.keyboard.down("Enter")
        page.keyboard.down("Enter")
    assert len(page.evaluate("actions")) == 1


def test_a_double_click_takes_two_steps(show):
    page = show(pace="steps")
    page.dblclick("#step")
    assert page.evaluate("actions") == ["step", "step"]


def test_a_phones_first_screen_has_the_reason_for_an_outage_and_the_next_step(show):
    page = show(pace="steps", leader="", health=health_of(7, 2, 1, ""))
    for selector in ("#health", "#step", ".lane:nth-child(3)"):
        box = page.locator(selector).bounding_box()
        assert 0 <= box["y"] <= 664 - box["height"], selector
    assert page.evaluate(TOO_WIDE) == 0


@pytest.mark.parametrize(("pace", "is_open"), [("steps", True), ("steps", False), ("slow", True)])
def test_a_deposit_says_when_it_waits_for_a_step(show, pace, is_open):
    page = show(pace=pace, has_open_deposit=is_open)
    assert page.is_visible("#deposit-waits >> text=Next step") == (pace == "steps" and is_open)


def test_a_page_that_is_loaded_among_notes_shows_the_newest_transfer(show):
    view = {}
    entries = RecentEntries(view)
    entries.add(1, 1, ["4", "Ada pays Ben €4"])
    for index in range(2, 501):
        entries.add(index, 1, [OTHER, "a note"])
    page = show(**view)
    assert page.inner_text("#newest-what") == "Ada pays Ben €4."
    assert page.inner_text("#newest-how").startswith("On 7 of 7 disks. It is committed")
