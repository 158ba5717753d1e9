"""The cluster in the admin, in a real browser, on real nodes: what people see, and what they may do."""

import json
import re
import signal
import socket
import sqlite3
import subprocess
import sys
import time
from contextlib import closing

import pytest
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.sync.client import connect

from tests.browser.pages import PAGES, TOO_WIDE, Tab, browser, follow, running_site
from tests.processes.shelf.holder import Application
from tests.waiting import wait_until

__all__ = ["browser"]  # the fixture

pytestmark = pytest.mark.long("browser")


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with running_site(tmp_path_factory.mktemp("site"), settings_module="tests.browser.policy") as site:
        yield site


@pytest.fixture
def all_up(site):
    """The site with its three nodes running. The test before may have stopped some, or added one."""
    if (extra := site.nodes.pop("d", None)) is not None:
        extra.kill()
    site.restart_stopped()
    return site


def open_tab(browser, node, user="admin", **options):
    context = browser.new_context(viewport={"width": 1200, "height": 900}, **options)
    return Tab(context.new_page(), node.http_address, user)


def test_the_holder_of_the_write_lock_and_its_waiters_come_and_go_without_reload(browser, all_up, tmp_path):
    tab = open_tab(browser, all_up["c"])
    with Application(all_up["a"]) as holder, Application(all_up["b"]) as waiter:
        tab.open("cluster")
        tab.wait_until_live()
        assert holder.run("BEGIN IMMEDIATE") == []
        waiter.begin(timeout=120)
        tab.wait_for_text("#rl-write-lock", waiter.name)
        held, _, waiting = tab.text("#rl-write-lock").partition("Waiting: ")
        assert holder.name.lower() in held.lower()
        assert "(node a) has held the write lock for" in held
        assert waiter.name in waiting
        tab.page.screenshot(path=str(tmp_path / "write-lock.png"))
    tab.page.wait_for_selector("#rl-write-lock", state="detached")
    tab.page.context.close()


def test_the_activity_page_names_the_holder_that_a_process_waits_for(browser, all_up, tmp_path):
    tab = open_tab(browser, all_up["c"])
    with Application(all_up["a"]) as holder, Application(all_up["b"]) as waiter:
        assert holder.run("BEGIN IMMEDIATE") == []
        waiter.begin(timeout=120)
        waiting = "[aria-label='Waiting']"
        wait_until(lambda: tab.open("activity") and tab.page.is_visible(waiting) and holder.name in tab.text(waiting))
        assert waiter.name in tab.text(waiting)
        assert holder.name in tab.text("[aria-label='Holding locks']")
        tab.shoot(tmp_path, "activity")
    tab.page.context.close()


def test_an_election_is_seen_on_the_page_without_reload(browser, all_up, tmp_path):
    old = all_up.leader
    tab = open_tab(browser, all_up.followers[0])
    tab.open("cluster")
    tab.wait_until_live()
    tab.page.evaluate("window.notReloaded = true")
    tab.page.set_viewport_size({"width": 1366, "height": 768})
    tab.shoot(tmp_path, "cluster")
    killed_at = time.monotonic()
    old.kill()
    tab.wait_for_text("#rl-health", "2 of 3 up; none may fail.")
    tab.page.wait_for_function(
        "(old) => { const m = /^(\\w+) leads in term/.exec(document.querySelector('.rl-sentence').textContent.trim());"
        " return m && m[1] !== old; }",
        arg=old.node_id,
    )
    took = time.monotonic() - killed_at
    assert took < 2
    assert tab.page.evaluate("window.notReloaded")
    tab.wait_for_text(".rl-warnings", "python manage.py raft run")
    assert "`" not in tab.text("#content")
    tab.page.emulate_media(color_scheme="dark")
    tab.page.wait_for_function("() => document.getAnimations().length === 0")  # links change their colour gradually
    tab.shoot(tmp_path, "cluster-dark")
    tab.open("elections")
    tab.wait_for_text("#rl-summary", f"since node {old.node_id} stopped responding")
    tab.page.emulate_media(color_scheme="light")
    tab.page.wait_for_function("() => document.getAnimations().length === 0")
    tab.page.set_viewport_size({"width": 1200, "height": 600})
    tab.shoot(tmp_path, "elections")
    tab.page.context.close()


def test_the_cluster_page_fits_a_laptop_and_its_details_stay_open(browser, all_up):
    tab = open_tab(browser, all_up.leader)
    tab.page.set_viewport_size({"width": 1366, "height": 768})
    tab.open("cluster")
    tab.wait_until_live()
    tab.page.click("#rl-details summary")
    all_up.followers[0].kill()
    tab.wait_for_text("#rl-attention", "cannot be reached")
    assert tab.page.is_visible("#rl-details table")
    assert tab.page.evaluate("window.scrollY") == 0
    for selector in ("#rl-health", "#rl-attention", ".rl-picture", *(f"#rl-progress [data-node={n}]" for n in "abc")):
        box = tab.page.locator(selector).bounding_box()
        assert box["y"] + box["height"] <= 768, selector
    assert tab.page.locator("#rl-progress thead th").count() == 7
    assert tab.page.evaluate(TOO_WIDE) == 0
    tab.page.context.close()


def test_a_node_is_added_and_goes_from_learner_to_voter_on_the_page(browser, all_up, tmp_path):
    node = all_up.new_node("d")
    node.start()
    all_up.wait_for(lambda found: found["d"] is not None, 60, "d answers")
    tab = open_tab(browser, all_up.leader)
    tab.open("members")
    tab.wait_until_live()
    tab.page.click("#rl-add summary")
    tab.page.fill("#id_node_id", "d")
    tab.page.fill("#id_address", node.address)
    tab.page.click("input[value='Add…']")
    assert "3 voters, of which 1 may fail" in tab.text(".rl-confirm")
    assert "4 voters, of which 1 may fail" in tab.text(".rl-confirm")
    tab.shoot(tmp_path, "confirm")
    tab.page.click("input[value='Yes, I’m sure']")
    tab.wait_for_text(".messagelist", "Add d: done")
    tab.wait_for_text("tr[data-node=d]", "voter")
    tab.wait_for_text("#rl-health", "4 of 4 up")
    tab.page.set_viewport_size({"width": 1366, "height": 600})
    tab.shoot(tmp_path, "members")
    history = all_up.leader.shell(  # the admin's own record of who changed what
        "from django.contrib.admin.models import LogEntry; e = LogEntry.objects.latest('pk');"
        "print(e.user.username, e.content_type.model, e.object_repr, e.change_message)",
    )
    assert "admin cluster member d Add d: voters a, b, c, d (done)" in history
    tab.page.click("button[aria-label='Remove d']")
    tab.page.dblclick("input[value='Yes, I’m sure']", delay=20)
    tab.wait_for_text(".messagelist .success", "Remove d: done")
    tab.wait_for_text("#rl-health", "3 of 3 up")
    assert node.wait(30) == 3  # `raft run` ends with exit code 3 once its node is removed
    del all_up.nodes["d"]
    tab.page.context.close()


def test_a_removal_that_would_lose_the_majority_is_not_offered_and_is_refused(browser, all_up):
    tab = open_tab(browser, all_up.leader)
    down = all_up.followers[0]
    down.kill()
    alive = next(node for node in all_up.running if node is not all_up.leader)
    tab.open("members")
    tab.wait_until_live()
    tab.wait_for_text(f"tr[data-node={down.node_id}]", "cannot be reached")
    assert tab.page.query_selector(f"button[aria-label='Remove {alive.node_id}']") is None
    # A page that was loaded before the failure still has that button.
    tab.page.eval_on_selector(
        f"button[aria-label='Remove {down.node_id}']",
        "(button, node) => { button.form.elements.node_id.value = node; button.click(); }",
        alive.node_id,
    )
    tab.wait_for_text(".messagelist .error", "is not up, so the cluster could no longer accept writes")
    assert len(all_up.leader.status()["configuration"]["voters"]) == 3
    tab.page.context.close()


def test_leadership_is_handed_over(browser, all_up):
    tab = open_tab(browser, all_up.followers[0])
    tab.open("members")
    # To whom the page offers it: an election may have come since anybody was asked who leads.
    button = tab.page.wait_for_selector("button[aria-label^='Make leader: ']")
    to = button.get_attribute("aria-label").split()[-1]
    button.click()
    tab.page.click("input[value='Yes, I’m sure']")
    tab.wait_for_text(".messagelist", f"Transfer leadership to {to}: done.")
    all_up.wait_for(lambda found: found[to] and found[to]["role"] == "leader", 30, f"{to} leads")
    tab.open("elections")
    tab.wait_for_text("#rl-terms", "transferred leadership")
    assert "asked for by admin in the admin on " in tab.text("#rl-terms")
    tab.open("sessions")  # it names each process that has written, such as `manage.py shell` of Site.begin()
    assert re.search(r"shell \(process \d+\) on ", tab.text("#content"))
    tab.page.context.close()


def test_staff_without_the_permission_see_and_cannot_act(browser, all_up):
    tab = open_tab(browser, all_up.followers[0], "viewer")
    tab.open("members")
    assert "3 of 3 up" in tab.text("#rl-health")
    assert tab.page.query_selector_all("#rl-members button") == []
    assert tab.page.query_selector("#rl-add") is None
    # The form that the page does not show them, sent all the same with a valid CSRF token.
    token = next(cookie["value"] for cookie in tab.page.context.cookies() if cookie["name"] == "csrftoken")
    answer = tab.page.context.request.post(
        f"{tab.address}/admin/raftlog/cluster/members/",
        form={"action": "remove", "node_id": "a", "confirmed": "yes"},
        headers={"X-CSRFToken": token, "Referer": tab.address},
    )
    assert answer.status == 403
    assert tab.open("log").status == 403
    assert tab.open("log/1").status == 403
    unprivileged = open_tab(browser, all_up.followers[0], "unprivileged")
    assert unprivileged.open("cluster").status == 403
    tab.page.context.close()
    unprivileged.page.context.close()


def test_the_live_socket_needs_a_ticket_and_the_own_site(browser, all_up):
    node = all_up.followers[0]
    tab = open_tab(browser, node, "viewer")
    cookie = "; ".join(f"{cookie['name']}={cookie['value']}" for cookie in tab.page.context.cookies())
    ticket = tab.page.request.get(f"{tab.address}/admin/raftlog/cluster/?ticket").json()["ticket"]
    tab.page.context.close()

    def first_message(text, origin):
        headers = {"Cookie": cookie}
        with connect(f"{node.address}/raft/live/", origin=origin, additional_headers=headers, proxy=None) as live:
            live.send(text)
            return live.recv(30)

    assert first_message(ticket, node.http_address)
    with pytest.raises(ConnectionClosed, match="4403"):
        first_message("only a cookie", node.http_address)
    with pytest.raises(InvalidStatus, match="403"):
        first_message(ticket, "http://elsewhere.example")


@pytest.fixture
def gunicorn(all_up):
    """The address of a WSGI server on the host of node a."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        bind = f"fd://{listener.fileno()}"
        command = [
            sys.executable,
            "-m",
            "gunicorn",
            "--no-control-socket",
            "-b",
            bind,
            "tests.browser.wsgi:application",
        ]
        with subprocess.Popen(command, env=all_up["a"].environment, pass_fds=[listener.fileno()]) as process:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}"
            process.send_signal(signal.SIGINT)


def test_under_gunicorn_the_charts_fill_and_the_pages_follow_the_cluster(browser, all_up, gunicorn, tmp_path):
    with browser.new_context(viewport={"width": 1200, "height": 900}) as context:
        tab = Tab(context.new_page(), gunicorn)
        tab.open("cluster")
        tab.wait_for_text(".rl-live.rl-on", "Updates every 2 seconds.")
        for chart in ("writes", "latency", "lag"):  # the login was a write
            tab.page.wait_for_selector(f"#rl-chart-{chart} polyline", state="attached")
            top, middle, bottom = map(float, tab.text(f"#rl-scale-{chart}").replace(",", "").split())
            assert (top, bottom) == (2 * middle, 0)
            assert top > 0
        tab.open("members")
        tab.wait_for_text(".rl-live.rl-on", "Updates every 2 seconds.")
        all_up["a"].kill()
        tab.wait_for_text(".rl-live.rl-off", "This host's node is not responding")
        assert "`" not in tab.text("#content")
        all_up["a"].start()
        tab.wait_for_text(".rl-live.rl-on", "Updates every 2 seconds.")
        all_up["c"].kill()
        tab.wait_for_text("[data-node=c]", "cannot be reached")
        context.clear_cookies()
        tab.wait_for_text(".rl-live.rl-off", "log in again")
        all_up.wait_for_leader(timeout=60)
        unprivileged = Tab(context.new_page(), gunicorn, "unprivileged")
        assert unprivileged.page.goto(f"{gunicorn}/admin/raftlog/cluster/?since=0").status == 403


def test_without_javascript_the_pages_show_the_state(browser, all_up):
    tab = open_tab(browser, all_up.followers[0], java_script_enabled=False)
    for name in PAGES:
        assert tab.open(name).status == 200
    tab.open("cluster")
    assert tab.text("#rl-health") == "3 of 3 up; one more may fail."
    assert tab.text("#rl-live").startswith("This page does not update automatically")
    tab.page.context.close()


def test_no_page_has_serious_accessibility_findings_or_scrolls_sideways_on_a_phone(browser, all_up):
    """Dark mode changes only the colours."""
    from axe_playwright_python.sync_playwright import Axe

    tab = open_tab(browser, all_up.followers[0])
    tab.open("log")
    entry = tab.page.get_attribute(".rl-log tbody th a", "href").partition("/cluster/")[2].rstrip("/")
    found = []
    for scheme, rules in (("light", {}), ("dark", {"runOnly": ["color-contrast"]})):
        tab.page.emulate_media(color_scheme=scheme)
        for name in [*PAGES, entry]:
            tab.open(name)
            options = {"resultTypes": ["violations"], **rules}
            results = Axe().run(tab.page, context={"include": [["#content"]]}, options=options).response
            found += [
                (name, scheme, each["id"], each["nodes"][0]["html"])
                for each in results["violations"]
                if each["impact"] in ("serious", "critical")
            ]
    tab.page.set_viewport_size({"width": 390, "height": 800})
    for name in [*PAGES, entry]:
        tab.open(name)
        assert tab.page.evaluate(TOO_WIDE) == 0, name
    assert found == []
    tab.page.context.close()


def test_tabs_and_buttons_are_reached_by_keyboard(browser, all_up):
    tab = open_tab(browser, all_up.followers[0])
    tab.open("cluster")
    tab.page.focus(".rl-tabs a:first-child")
    tab.page.keyboard.press("Tab")
    tab.page.keyboard.press("Enter")
    tab.page.wait_for_selector("#rl-members")
    tab.wait_until_live()
    tab.page.focus("button[aria-label^='Demote']")
    name = tab.page.evaluate("document.activeElement.getAttribute('aria-label')")
    time.sleep(2.5)  # live updates come meanwhile
    assert tab.page.evaluate("document.activeElement.getAttribute('aria-label')") == name
    tab.page.context.close()


def test_a_button_stays_itself_while_the_page_follows_the_cluster(browser, all_up):
    tab = open_tab(browser, all_up.leader)
    tab.open("members")
    tab.wait_until_live()
    killed = all_up.followers[0]
    button = tab.page.wait_for_selector(f"button[aria-label='Remove {killed.node_id}']")
    killed.kill()
    tab.wait_for_text(f"tr[data-node={killed.node_id}]", "cannot be reached")
    assert button.evaluate("(e) => e.isConnected")
    button.hover()
    tab.page.mouse.down()
    time.sleep(2.5)  # a press that lasts over live updates
    tab.page.mouse.up()
    tab.page.wait_for_selector(".rl-confirm, .messagelist .error")
    tab.page.context.close()


BANKING = """
import contextlib
import raftlog
from django.contrib.auth.models import User
from demo_site.bank.commands import NotEnoughMoney, open_account, pay_in, transfer
from demo_site.bank.models import Account

with raftlog.actor(User.objects.get(username="admin")):
    open_account.propose(name="Ada", balance=700)
    open_account.propose(name="Bo")
    Account.objects.filter(name="Bo").update(name="Bob")
with raftlog.actor(User.objects.get(username="viewer")):
    transfer.propose(source="Ada", target="Bob", amount=250)
    with contextlib.suppress(NotEnoughMoney):
        transfer.propose(source="Ada", target="Bob", amount=900)
    pay_in.propose(name="Bob", amount=50)
"""


def test_the_log_is_worded_and_filtered_and_leads_to_the_changed_object(browser, all_up, tmp_path):
    all_up.leader.shell(BANKING)
    all_up.wait_all_applied()
    tab = open_tab(browser, all_up.followers[0])
    tab.open("log")
    assert "raised NotEnoughMoney: Ada has 450, less than 900 viewer Expected exception" in tab.text(".rl-log")
    tab.page.set_viewport_size({"width": 1400, "height": 800})
    tab.shoot(tmp_path, "log", full_page=False)
    with tab.page.expect_navigation():  # until the new page has loaded
        tab.page.click("#rl-filters a:text-is('admin')")
    tab.page.fill("#rl-search [name=q]", "ada")
    with tab.page.expect_navigation():
        tab.page.click("#rl-search button")
    assert len(tab.page.query_selector_all(".rl-log tbody tr")) == 1
    tab.page.click(".rl-log tbody th a")
    assert "balance 700" in tab.text("#rl-arguments")
    tab.page.click(".rl-key a")
    assert tab.page.input_value("#id_name") == "Ada"
    tab.page.goto(f"{tab.address}/admin/raftlog/cluster/log/?q=(A|a)da")
    # The search is for text: as a pattern it would find Ada. On a busy machine, it takes several requests.
    tab.wait_for_text("#content", "Nothing matches")
    tab.open("commands")  # on a follower, so the durations are the leader's
    assert re.search(r"raises NotEnoughMoney 1 1 0 [\d.]+–[\d.]+ m?s", tab.text("tr:has-text('bank.transfer')"))
    tab.page.click("a.rl-count-expected")
    tab.wait_for_text(".rl-log", "raised NotEnoughMoney")
    tab.page.context.close()


def test_a_search_that_has_run_out_of_time_continues_by_itself(browser, all_up):
    all_up.leader.shell(
        "from demo_site.bank.commands import open_account\n"
        "[open_account.propose(name=name) for name in ('slowly 1', 'other', 'slowly 2', 'another')]"
    )
    all_up.wait_all_applied()
    tab = open_tab(browser, all_up.followers[0])
    tab.page.set_extra_http_headers({"X-Search-Time": "0"})  # each request searches one entry
    tab.page.goto(f"{tab.address}/admin/raftlog/cluster/log/?q=slowly")
    tab.wait_for_text(".rl-what", "slowly 1")
    assert re.findall(r"name=.(slowly \d)", tab.text(".rl-log")) == ["slowly 2", "slowly 1"]
    tab.page.context.close()


def test_rows_of_all_nodes_are_compared_from_the_page(browser, all_up):
    tab = open_tab(browser, all_up.followers[0])
    tab.open("consistency")
    tab.page.click("input[value='Compare the rows of all nodes']")
    tab.wait_for_text(".rl-health", "a, b, c are identical at entry")
    tab.page.context.close()


def shoot_variants(tab, directory, name):
    for width, scheme in ((390, "dark"), (1200, "light")):
        tab.page.set_viewport_size({"width": width, "height": 800})
        tab.page.emulate_media(color_scheme=scheme)
        tab.page.wait_for_function("() => document.getAnimations().length === 0")
        assert tab.page.evaluate(TOO_WIDE) == 0
        tab.page.screenshot(path=str(directory / f"{name}-{scheme}.png"), full_page=True)


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_the_page_of_a_node_that_has_stopped_is_unknown_until_the_node_is_back(browser, all_up, tmp_path, fault):
    node = all_up.leader
    tab = open_tab(browser, node)
    tab.open("cluster")
    tab.wait_until_live()
    tab.wait_for_text("#rl-health", "3 of 3 up")
    getattr(node, fault)()
    tab.page.wait_for_selector("#rl-health.rl-unknown")
    assert re.fullmatch(r"State unknown: last seen \d+ seconds? ago\.", tab.text("#rl-health"))
    assert not re.search(r"leads|leader|follower|\d s\b", tab.text("#rl-fragment"))
    assert tab.page.locator(".rl-label").all_text_contents() == ["unknown"] * 3
    assert tab.page.is_visible(".rl-live.rl-off")
    shoot_variants(tab, tmp_path, "unknown")
    all_up.restart_stopped()
    tab.wait_for_text("#rl-health", "3 of 3 up")
    assert "unknown" not in tab.text("#rl-fragment")
    assert tab.page.query_selector(".rl-outdated, .rl-unknown") is None
    tab.page.context.close()


def test_a_pointer_that_keeps_moving_on_a_button_does_not_make_the_page_unknown(browser, all_up):
    tab = open_tab(browser, all_up.followers[0])
    tab.open("members")
    tab.wait_until_live()
    button = tab.page.locator("button[value=remove]").first
    until = time.monotonic() + 11
    while time.monotonic() < until:
        for x in (5, 8):
            button.hover(position={"x": x, "y": 5})
        assert tab.page.query_selector(".rl-outdated") is None
    tab.page.context.close()


SET_HIDDEN = """(value) => {
    Object.defineProperty(document, "hidden", {value, configurable: true});
    const fetch = window.fetch;
    let requests = 0;
    window.fetch = (...all) => (requests++, fetch(...all));
    document.dispatchEvent(new Event("visibilitychange"));
    window.fetch = fetch;
    return requests;
}"""


def test_a_page_that_polls_catches_up_as_soon_as_it_is_visible_again(browser, all_up):
    tab = open_tab(browser, all_up.followers[0])
    tab.page.add_init_script("window.WebSocket = class {};")
    tab.open("members")
    tab.page.wait_for_selector(".rl-live.rl-on")
    tab.page.evaluate(SET_HIDDEN, True)
    tab.page.wait_for_selector(".rl-outdated")
    assert tab.page.evaluate(SET_HIDDEN, False) == 1
    tab.wait_for_text("#rl-health", "3 of 3 up")
    tab.page.context.close()


def test_a_new_leader_does_not_guess_what_a_dead_member_lacks_and_a_refused_form_stays(browser, all_up, tmp_path):
    old = all_up.leader
    tab = open_tab(browser, all_up.followers[0])
    old.kill()
    all_up.wait_for_leader(timeout=60)
    tab.open("members")
    tab.wait_for_text("#rl-health", "2 of 3 up; none may fail.")
    assert tab.text(f"[data-node={old.node_id}] [data-label='Missing entries']") == "–"
    tab.page.click("#rl-add summary")
    tab.page.fill("#id_node_id", "e ")
    tab.page.fill("#id_address", old.address)
    follow(tab, "input[value='Add…']")
    assert "No node responds" in tab.text("#rl-add .errorlist")
    assert tab.page.input_value("#id_node_id") == "e"
    shoot_variants(tab, tmp_path, "refused-add")
    follow(tab, f"button[aria-label='Replace {old.node_id}']")
    tab.page.fill("#id_by", "e")
    tab.page.fill("#id_address", old.address)
    follow(tab, "input[value='Replace…']")
    assert tab.page.input_value("#id_address") == old.address
    shoot_variants(tab, tmp_path, "refused-replace")
    tab.open("members")
    follow(tab, f"button[aria-label='Remove {old.node_id}']")
    assert f"3 voters, of which none may fail (not up: {old.node_id})" in tab.text(".rl-confirm")
    shoot_variants(tab, tmp_path, "confirm")
    tab.page.context.close()


def test_on_a_phone_the_filters_of_the_log_are_on_the_first_screen(browser, all_up, tmp_path):
    tab = open_tab(browser, all_up.followers[0])
    tab.page.set_viewport_size({"width": 390, "height": 800})
    tab.page.emulate_media(color_scheme="dark")
    tab.open("log")
    filters, search = (tab.page.locator(each).bounding_box() for each in ("#rl-filters", "#rl-search"))
    assert filters["y"] < search["y"] < 800
    tab.page.screenshot(path=str(tmp_path / "log-dark.png"))
    tab.page.context.close()


def test_all_web_processes_show_one_dated_verdict_until_a_node_diverges(browser, all_up, gunicorn, tmp_path):
    all_up.leader.shell("from demo_site.bank.commands import open_account; open_account.propose(name='edited')")
    all_up.wait_all_applied()
    tabs = [open_tab(browser, all_up["a"]), Tab(browser.new_context().new_page(), gunicorn)]
    tabs[0].open("consistency")
    follow(tabs[0], "input[value='Compare the rows of all nodes']")
    tabs[0].wait_for_text(".rl-health", "a, b, c are identical at entry")
    all_up["a"].kill()  # it has run the comparison
    all_up.restart_stopped()
    tabs[1].open("consistency")
    assert tabs[1].text(".rl-health") == tabs[0].text(".rl-health")
    assert tabs[1].text("#rl-compared").split(",")[0] == tabs[0].text("#rl-compared").split(",")[0]

    edited = all_up["c"]
    edited.stop()
    with closing(sqlite3.connect(edited.database)) as raw, raw:
        raw.execute("UPDATE bank_account SET balance = 7 WHERE name = 'edited'")
    edited.start()
    try:
        all_up.wait_for(lambda found: found["c"] and found["c"]["divergence"], 60, "c has found the edit")
        for tab in tabs:
            tab.open("consistency")
            assert "raft repair" in tab.text("#rl-attention")
            assert "identical" not in tab.text("#content")
        shoot_variants(tabs[0], tmp_path, "diverged")
        follow(tabs[1], "input[value='Compare the rows of all nodes']")
        tabs[1].wait_for_text(".rl-differences", "balance: ")
        assert "The data on c differs" in tabs[1].text(".rl-health")
    finally:
        edited.stop()
        for suffix in ("", "-wal", "-shm"):  # the node rebuilds the database at its next start
            edited.database.with_name(edited.database.name + suffix).unlink(missing_ok=True)
        for tab in tabs:
            tab.page.context.close()


def test_without_a_majority_the_pages_say_so_nobody_can_log_in_and_a_link_opens_them(browser, all_up, tmp_path):
    node = all_up.followers[0]
    tab = open_tab(browser, node)
    for each in all_up:
        if each is not node:
            each.kill()
    tab.open("cluster")
    tab.wait_for_text("#rl-health", "1 of 3 up: no majority, nothing can be written; bring one more back.")
    while json.loads(tab.page.context.request.get(f"{node.http_address}/raft/readyz").text())["ok"]:
        time.sleep(0.1)  # until it has noticed that nobody leads
    tab.page.context.close()
    page = browser.new_context(viewport={"width": 1100, "height": 800}).new_page()
    page.goto(f"{node.http_address}/admin/login/")  # the form needs no write, so it is shown
    page.fill("#id_username", "admin")
    page.fill("#id_password", "admin")
    with page.expect_navigation() as login:
        page.click("input[type=submit]")
    assert (login.value.status, login.value.header_value("retry-after")) == (503, "1")
    errors = []
    page.on("console", lambda message: errors.append(message.text))
    link = json.loads(node.manage("raft", "dashboard-url", "--json"))["url"]
    page.goto(link)
    page.wait_for_selector(".rl-live.rl-on")
    assert "1 of 3 up: no majority" in page.inner_text("#rl-health")
    page.click("#rl-attention a:text-is('View the members')")
    page.wait_for_selector("#rl-members")
    page.click("text=Elections")
    page.wait_for_selector("#rl-terms")
    page.screenshot(path=str(tmp_path / "page.png"))
    assert errors == []  # nothing is done against its Content-Security-Policy
    assert page.goto(link).status == 403  # the link works once
    page.context.close()
