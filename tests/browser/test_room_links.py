"""Every link and control of `manage.py demo --serve --nodes 3` leads somewhere, also on the nodes' own sites."""

import re
from urllib.parse import urlsplit

import pytest

from tests.browser.pages import TOO_WIDE, browser
from tests.browser.policy import violations_of
from tests.browser.room_page import TIMEOUT, Demo, RoomPage

__all__ = ["browser"]  # the fixture

pytestmark = [pytest.mark.long("browser"), pytest.mark.timeout(600)]

TUTORIAL_TITLE = "A site on three nodes"


@pytest.fixture(scope="module")
def demo(tmp_path_factory):
    demo = Demo(tmp_path_factory.mktemp("room"), 3)
    yield demo
    demo.close()


@pytest.fixture
def room(browser, demo):
    room = RoomPage(browser, demo.address()).open()
    room.leave()
    room.page.wait_for_selector("#rows tbody tr")
    yield room
    room.page.close()


@pytest.fixture
def tab(browser):
    page = browser.new_page()
    page.set_default_timeout(TIMEOUT)
    yield page
    page.close()


def links(page, selector="a[href]"):
    return page.eval_on_selector_all(selector, "(found) => found.map((link) => [link.textContent, link.href])")


def log_in(tab, text):
    """Log in with the name and password that `text` gives."""
    user, password = re.search(r"Log in as (\w+), with the password (\w+)", text).groups()
    tab.fill("#id_username", user)
    tab.fill("#id_password", password)
    tab.click("input[type=submit]")
    tab.wait_for_selector("#user-tools")


def deposit(room, name):
    room.page.fill("#name", name)
    room.page.click("#pay button")


def wait_for_deposit(room, text):
    room.wait("document.getElementById('deposit').textContent.includes(arg)", text)


def test_every_link_of_the_page_and_of_the_bank_leads_to_its_node(room, tab):
    waiting, followed = links(room.page, "a[data-site]"), set()
    assert len(waiting) == 9
    while waiting:
        text, address = link = tuple(waiting.pop())
        if link in followed:
            continue
        followed.add(link)
        assert tab.goto(address).status == 200, link
        if address.startswith(room.address):
            assert tab.inner_text("h1") == ("raftlog" if address == room.address else TUTORIAL_TITLE)
        elif urlsplit(address).path == "/admin/":
            assert tab.is_visible("#login-form")
        else:
            assert tab.inner_text("h1") == f"The bank on node {text}"
            assert "Log in as demo, with the password demo." in tab.inner_text("body")
            waiting += links(tab)
    assert len(followed) == 11  # each node's bank, its admin from the page and from the bank, the page, the tutorial


def test_the_page_leads_to_the_tutorial(room):
    violations = violations_of(room.page)
    room.page.click("#next a")
    assert room.page.inner_text("h1") == TUTORIAL_TITLE
    assert violations == []


def test_the_login_on_the_page_opens_every_page_of_the_admins_index(room, tab):
    tab.goto(f"{room.site('a')}admin/")
    log_in(tab, room.page.inner_text("#sites"))
    for text, address in links(tab, "#content a[href], #user-tools a[href]"):
        assert tab.goto(address).status == 200, text
    tab.goto(f"{room.site('a')}admin/bank/account/")
    tab.click("#result_list >> text=Ada")
    tab.fill("#id_note_set-0-text", "Called")
    assert tab.locator("[name=balance], [name=paid_in], .deletelink").count() == 0
    tab.click("[name=_save]")
    assert "was changed successfully" in tab.inner_text(".messagelist")


def test_the_bank_and_the_page_show_the_same_balance(room, tab):
    tab.goto(room.site("b"))
    for said in ("Opened an account for Mary Ann.", "The account was not opened. Mary Ann already has an account."):
        tab.fill("[name=name]", "Mary  Ann")
        tab.fill("[name=balance]", "1111.7")
        with tab.expect_navigation():
            tab.click("button[value=open]")
        assert tab.inner_text(".message") == said
    assert tab.inner_text("tr:has-text('Mary Ann') .number") == "1,111.70"
    room.wait_for_balance("Mary Ann", "1,111.70")
    with tab.expect_navigation():
        tab.click("button[value=transfer]")
    assert "made: Ada paid Ben €1." in tab.inner_text(".message")


def test_step_by_step_the_sites_do_not_wait_for_steps_but_a_deposit_does(room, tab):
    room.set_pace("step by step")
    room.page.click("#step")  # a transfer is now waiting, ahead of the site's requests
    tab.goto(room.site("a"))
    with tab.expect_navigation():
        tab.click("button[value=transfer]")
    assert "made: Ada paid Ben" in tab.inner_text(".message")
    tab.goto(f"{room.site('b')}admin/")
    log_in(tab, room.page.inner_text("#sites"))
    assert "so the demo takes the steps itself" in room.story()
    deposit(room, "Zoe")
    room.page.wait_for_timeout(15_000)  # longer than the timeout of a request
    assert "Zoe deposits" in room.page.inner_text("#deposit")
    assert "The deposit waits for this button" in room.page.inner_text("#deposit-waits:visible")
    while "Zoe deposits" in room.page.inner_text("#deposit"):
        room.page.evaluate("document.getElementById('deposit-step').click()")  # it disappears with the answer
        room.page.wait_for_timeout(1_000)
    wait_for_deposit(room, "Zoe is told: your deposit is safe.")
    room.page.wait_for_selector("#deposit-waits", state="hidden")


def test_a_deposit_whose_nodes_are_killed_takes_effect_once(room):
    room.set_pace("step by step")
    deposit(room, "Yan")
    wait_for_deposit(room, "Yan deposits")
    for node_id in room.nodes():
        room.page.click(f"[aria-label='Kill {node_id}']")
    wait_for_deposit(room, "Yan has no confirmation")
    room.wait("!document.querySelector('a[data-site][href]')")
    deposit(room, "Xia")
    wait_for_deposit(room, "Xia’s deposit was not made. No node is running")
    deposit(room, "   ")
    wait_for_deposit(room, "Enter a name")
    room.leave()
    wait_for_deposit(room, "Yan is told: your deposit is safe.")
    room.wait_for_balance("Yan", "10")


def test_a_second_kill_in_a_scene_is_explained(room):
    with room.scene("election"):
        room.page.wait_for_selector(".lane.killed")
        room.page.click(".lane:not(.killed) >> text=Kill")
    assert "No majority is left, so transfers stop" in room.page.inner_text("#lines li.scene")


def test_without_a_majority_the_bank_says_why_and_the_buttons_keep_their_place_and_focus(room, tab):
    page = room.page
    page.set_viewport_size({"width": 390, "height": 800})
    page.evaluate("""() => {
        window.tops = new Set();
        setInterval(() => tops.add(document.getElementById("lanes").offsetTop), 50);
    }""")
    room.more_transfers(2)
    [leader] = room.lanes("leader")
    survivor, other = (node_id for node_id in room.nodes() if node_id != leader)
    for node_id, button in ((other, "Cut off"), (leader, "Kill")):
        page.press(f"[aria-label='{button} {node_id}']", "Enter")
        page.wait_for_selector(f"[aria-label='Bring back {node_id}']:focus")
    tab.goto(room.site(survivor))
    with tab.expect_navigation():
        tab.click("button[value=transfer]")
    assert tab.inner_text(".message").startswith("Your change is not confirmed, because most nodes")
    page.keyboard.press("Enter")
    page.wait_for_selector(f"[aria-label='Kill {leader}']:focus")
    assert page.evaluate("tops.size") == 1
    assert page.evaluate(TOO_WIDE) == 0


def test_after_all_of_that_no_money_is_missing(room, demo):
    assert demo.end() == 0, demo.text()
    room.wait("!document.querySelector('a[data-site][href]')")
