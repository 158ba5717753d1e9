"""The bank of `manage.py demo --serve --nodes 3` pays once and tells the truth, under its nonce-only policy."""

import pytest

from tests.browser.pages import TOO_WIDE, Tab, browser
from tests.browser.policy import violations_of
from tests.browser.room_page import TIMEOUT, Demo, RoomPage

__all__ = ["browser"]  # the fixture

pytestmark = [pytest.mark.long("browser"), pytest.mark.timeout(600)]

# Returns whether the button was busy at the second click. A click of Playwright's would wait for the next page.
CLICK_TWICE = """async (button) => {
    button.click();
    await new Promise((resolve) => setTimeout(resolve, 200));
    const isBusy = button.ariaDisabled === "true";
    button.click();
    return isBusy;
}"""
# Sends the form as a click would, but the page never sees the answer.
SEND_AND_LOSE_ANSWER = """async (button) => {
    await fetch("/", {method: "POST", body: new FormData(button.form, button)});
}"""


@pytest.fixture(scope="module")
def demo(tmp_path_factory):
    demo = Demo(tmp_path_factory.mktemp("bank"), 3)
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
def tab(browser, room):
    page = browser.new_page()
    page.set_default_timeout(TIMEOUT)
    violations = violations_of(page)
    assert "script-src 'nonce-" in page.goto(room.site("a")).headers["content-security-policy"]
    yield page
    page.close()
    assert violations == []


def send(tab, action):
    with tab.expect_navigation():
        tab.click(f"button[value={action}]")
    return tab.inner_text(".message")


def click_twice(tab, selector):
    with tab.expect_event("load"):  # the second click may abort the first navigation
        return tab.eval_on_selector(selector, CLICK_TWICE)


def open_account(tab, name, balance):
    tab.fill("[name=name]", name)
    tab.fill("[name=balance]", balance)
    assert send(tab, "open") == f"Opened an account for {name}."


def fill_transfer(tab, source, amount):
    tab.select_option("[name=source]", source)
    tab.select_option("[name=target]", "Ben")
    tab.fill("[name=amount]", amount)


@pytest.mark.parametrize(("name", "has_script"), [("Uma", True), ("Vic", False)])
def test_a_double_click_on_each_form_takes_effect_once(room, tab, name, has_script):
    if not has_script:  # so that both clicks reach the server
        tab.route("**/busy.js", lambda route: route.abort())
        tab.reload()
    tab.fill("[name=name]", name)
    assert click_twice(tab, "button[value=open]") == has_script
    assert tab.locator(".message[role=status]").all_inner_texts() == [f"Opened an account for {name}."]

    fill_transfer(tab, name, "3")
    assert click_twice(tab, "button[value=transfer]") == has_script
    assert f"made: {name} paid Ben €3." in tab.inner_text(".message")
    tab.reload()
    assert tab.locator(f"#transfers tr:has-text('{name}')").count() == 1

    Tab(tab, room.site("a").removesuffix("/"), "demo")
    tab.goto(f"{room.site('a')}admin/bank/account/")
    tab.check(f"tr:has-text('{name}') .action-select")
    tab.select_option("[name=action]", "pay_bonus")
    assert click_twice(tab, "button[name=index]") == has_script
    assert tab.inner_text(".messagelist") == "Paid a bonus of €1 into 1 account."
    room.more_transfers(2)  # a second bonus would have been applied by now
    room.wait_for_balance(name, "8")


def test_a_repeat_after_an_unknown_outcome_pays_once(room, tab):
    open_account(tab, "Wim", "10")
    fill_transfer(tab, "Wim", "4.25")
    room.page.click("[aria-label='Cut off a']")
    room.page.wait_for_selector(".lane.cut")
    assert send(tab, "transfer").startswith("Your change is not confirmed")
    room.leave()
    tab.eval_on_selector("button[value=transfer]", SEND_AND_LOSE_ANSWER)
    room.wait_for_balance("Wim", "5.75")
    room.set_pace("step by step")  # so that no other transfer follows
    assert "made: Wim paid Ben €4.25." in send(tab, "transfer")
    assert tab.locator("#transfers tr:has-text('Wim')").count() == 1
    room.wait("document.getElementById('newest-what').textContent.includes('Ignored as a repeat')")


def test_the_back_button_never_offers_a_sent_transfer_with_a_new_key(tab):
    open_account(tab, "Xia", "10")
    fill_transfer(tab, "Xia", "2")
    key = tab.locator("form:has([name=amount]) [name=key]")
    sent_key = key.input_value()
    tab.eval_on_selector("button[value=transfer]", SEND_AND_LOSE_ANSWER)
    tab.goto(f"{tab.url}admin/login/")  # in place of the browser's error page
    tab.go_back()
    tab.wait_for_timeout(500)  # the browser fills in a form after the page has loaded
    assert key.input_value() == sent_key or tab.input_value("[name=amount]") == "1"


def test_a_used_form_makes_another_transfer_only_after_a_warning(tab):
    open_account(tab, "Yan", "10")
    fill_transfer(tab, "Yan", "1")
    tab.eval_on_selector("button[value=transfer]", SEND_AND_LOSE_ANSWER)
    fill_transfer(tab, "Yan", "20")
    assert "This form has already made another change" in send(tab, "transfer")
    assert send(tab, "transfer").endswith("Yan has less than €20.")
    fill_transfer(tab, "Yan", "2")  # a refusal does not use up the key
    assert "made: Yan paid Ben €2." in send(tab, "transfer")
    assert tab.locator("#transfers tr:has-text('Yan')").count() == 2


def test_a_refused_transfer_is_not_shown_as_paid(room, tab):
    room.set_pace("step by step")  # so that no other transfer follows
    fill_transfer(tab, "Ada", "9000")
    assert send(tab, "transfer") == "The transfer was not made. Ada has less than €9,000."
    room.wait("document.getElementById('newest-what').textContent.includes('9,000')")
    assert room.page.inner_text("#newest-what") == "Refused (too little money): a transfer of €9,000 from Ada to Ben."
    assert room.page.inner_text("#newest-how").endswith("No money moves.")


def test_the_bank_marks_a_killed_node_and_its_own_old_data(room, tab):
    room.page.click("[aria-label='Cut off a']")
    room.page.click("[aria-label='Kill c']")
    room.page.wait_for_selector(".lane.killed")
    tab.reload()
    assert "may be out of date" in tab.inner_text("#stale")
    assert tab.locator("nav a:not([href])").all_inner_texts() == ["c is down"]


def test_long_names_and_large_amounts_fit_a_phone(room, tab):
    from axe_playwright_python.sync_playwright import Axe

    name = "<i>" + "W" * 47
    for page in (room.page, tab):
        page.set_viewport_size({"width": 390, "height": 800})
    open_account(tab, name, "1000000")
    room.set_pace("step by step")
    for amount in ("5000", "123456.78"):
        fill_transfer(tab, name, amount)
        assert f"{name} paid Ben" in send(tab, "transfer")
    room.page.wait_for_selector(".cell b:text-is('123k')")
    assert (tab.evaluate(TOO_WIDE), room.page.evaluate(TOO_WIDE)) == (0, 0)
    assert room.page.evaluate("[...document.querySelectorAll('.cell b')].every((label) => label.offsetWidth < 28)")
    assert room.page.locator("#rows tbody th").last.bounding_box()["width"] < 100
    kill, cut = (room.page.locator(f"[aria-label='{action} a']").bounding_box() for action in ("Kill", "Cut off"))
    assert min(kill["width"], kill["height"], cut["width"], cut["height"]) >= 44
    assert cut["x"] - kill["x"] - kill["width"] >= 8
    for scheme in ("light", "dark"):
        tab.emulate_media(color_scheme=scheme)
        assert Axe().run(tab, options={"resultTypes": ["violations"]}).response["violations"] == []


def test_after_all_of_that_no_transfer_was_made_twice(demo):
    assert demo.end() == 0, demo.text()
