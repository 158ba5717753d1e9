"""A visitor looks at `manage.py demo --serve`, plays each scene, and kills nodes. Seven real nodes answer."""

import json
import os
import urllib.error
import urllib.request

import pytest

from demo_site.room.labels import NEW_LEADER, OTHER, REFUSED, REPEAT
from demo_site.room.player import RECOVERED
from demo_site.room.words import are
from raftlog.utils import clock
from tests.browser.pages import IMAGES, TOO_WIDE, browser
from tests.browser.policy import violations_of
from tests.browser.room_page import Demo, RoomPage

__all__ = ["browser"]  # the fixture

pytestmark = [pytest.mark.long("browser"), pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def demo(tmp_path_factory):
    demo = Demo(tmp_path_factory.mktemp("room"), 7)
    yield demo
    demo.close()


@pytest.fixture
def room(browser, demo):
    room = RoomPage(browser, demo.address()).open()
    room.leave()
    yield room
    room.page.close()


# The scenes


# RAFTLOG_SCREENSHOTS=1 films each scene for the docs. Without it, one scene is filmed, to see that it works.
FILMS = IMAGES if os.environ.get("RAFTLOG_SCREENSHOTS") else None


def test_when_the_leader_dies_the_others_elect_one_and_continue(room, demo, tmp_path):
    [old] = room.lanes("leader")
    with room.film("election", FILMS or tmp_path), room.scene("election"):
        room.page.wait_for_selector(f".lane.killed[data-node={old}]")
        room.page.wait_for_selector(f".lane.leader:not([data-node={old}])")
        room.more_transfers(1)
    [new] = room.lanes("leader")
    assert new != old
    assert demo.status(old)["leader_id"] == new
    assert f"voted for node {new}" in room.story()


def test_entries_that_a_leader_has_alone_are_overwritten_when_it_comes_back(room, demo):
    with room.film("lonely", FILMS), room.scene("lonely"):
        alone = room.wait(
            """(() => {
                const boxes = [...document.querySelectorAll(".lane.cut .cell.lonely:not([hidden])")];
                return boxes.length >= 3 && boxes.map((box) =>
                    [box.closest(".lane").dataset.node, box.dataset.index, box.dataset.term]);
            })()"""
        )
        node_id = alone[0][0]
        room.wait(
            """arg.every(([node, index, term]) => [...document.querySelectorAll(`.lane[data-node=${node}] .cell`)]
                .every((box) => box.dataset.index !== index || box.dataset.term !== term))""",
            alone,
        )
        terms = {box[2] for box in alone}
        assert terms == {str(min(map(int, terms)))}
    assert f"{node_id} discards" in room.story()
    assert demo.status(node_id)["leader_id"] == room.lanes("leader")[0]


def test_seven_nodes_lose_three_and_continue(room, demo):
    with room.film("most", FILMS), room.scene("most"):
        room.wait("document.querySelectorAll('.lane.killed').length === 3")
        victims = room.lanes("killed")
        assert [demo.status(node_id) for node_id in victims] == [None] * 3
        room.page.wait_for_selector(".lane.leader")
        room.more_transfers(2)
        assert room.page.inner_text("#health") == "4 of 7 up; none may fail."
    assert all(demo.status(node_id)["leader_id"] for node_id in victims)


def test_in_a_split_network_only_the_majority_writes(room, demo):
    with room.film("split", FILMS), room.scene("split"):
        room.wait("document.querySelectorAll('.lane.cut').length === 3")
        few = room.lanes("cut")
        told = "All 7 are up, 4 can reach each other: still a majority."
        room.wait("document.getElementById('health').textContent === arg", told)
        room.wait("document.getElementById('lines').textContent.includes('It refuses')")
        assert all(demo.status(node_id)["role"] != "leader" for node_id in few)
        before = {node_id: demo.status(node_id)["commit_index"] for node_id in few}
        room.wait("document.getElementById('lines').textContent.includes('four are a majority')")
        [leader] = room.lanes("leader")
        assert leader not in few
        assert demo.status(leader)["commit_index"] > max(before.values())
    assert "three of seven are not a majority" in room.story()


def test_a_server_that_was_away_gets_all_that_it_has_missed(room, demo):
    with room.scene("behind"):
        away = room.wait(
            "[...document.querySelectorAll('.lane.killed .progress:not([hidden]) span')]"
            ".find((span) => parseInt(span.textContent.replace(',', '')) >= 2400)?.closest('.lane').dataset.node"
        )
        missed = demo.status(room.lanes("leader")[0])["commit_index"]
        with room.film("behind", FILMS):
            room.page.wait_for_selector(f".lane.far.follower[data-node={away}]")
            assert "On 0 of 7 disks. It is committed" not in room.page.inner_text("#newest-how")
            room.page.wait_for_selector(f".lane.follower[data-node={away}]:not(.far)")
            room.page.wait_for_timeout(2_000 if FILMS else 0)
    assert demo.status(away)["last_applied"] >= missed
    assert f"Node {away} has caught up" in room.story()


def test_a_scene_can_be_left_for_another_one_or_for_none(room):
    room.page.click("[data-scene=most]")
    room.page.wait_for_selector(".lane.killed")
    room.page.click("[data-scene=split]")
    room.wait("document.querySelectorAll('.lane.cut').length === 3 && !document.querySelector('.lane.killed')")
    room.page.click("[data-scene=split]")
    room.all_up()
    assert room.lanes("cut") == room.lanes("killed") == []
    assert room.page.query_selector("[aria-pressed=true]") is None
    assert "You leave the scene “The network splits”." in room.story()
    room.wait("document.querySelector('#lines .scene').textContent === arg", RECOVERED)


@pytest.mark.parametrize(
    ("scene", "faults", "outlook"),
    [
        ("election", 1, "transfers can continue"),
        ("lonely", 1, "transfers can continue"),
        ("most", 3, "transfers stop"),
        ("split", 3, "transfers stop"),
        ("behind", 1, "transfers can continue"),
    ],
)
def test_a_kill_in_the_middle_of_a_scene_ends_it_with_the_nodes_as_they_are(room, scene, faults, outlook):
    with room.scene(scene):
        room.wait("document.querySelectorAll('.lane.killed, .lane.cut').length === arg", faults)
        victim = room.lanes("lane:not(.killed, .cut)")[-1]
        room.page.click(f"[aria-label='Kill {victim}']")
    room.page.wait_for_selector(f".lane.killed[data-node={victim}]")
    if outlook == "transfers can continue":
        room.more_transfers(1)
    said = room.page.inner_text("#lines li.scene")
    assert said.startswith("That ends the scene")
    assert are(room.lanes("killed"), "down") in said
    assert not room.lanes("cut") or are(room.lanes("cut"), "cut off") in said
    assert outlook in said


# The page


@pytest.mark.parametrize(("width", "height"), [(1280, 720), (390, 664)])
def test_the_first_screen_introduces_raftlog_and_shows_the_nodes(room, width, height):
    room.page.set_viewport_size({"width": width, "height": height})
    assert "raftlog keeps your Django site running" in room.page.inner_text("#lead")
    for selector in ("#lead", "#top a[href$='.md']", ".lane:nth-child(3)"):
        box = room.page.locator(selector).bounding_box()
        assert 0 <= box["y"] <= height - box["height"], selector
    assert "def transfer(" in room.page.inner_text("#code")


def test_what_flies_never_covers_the_buttons(room):
    """`elementFromPoint` finds what is painted last, once the layers of what flies take part."""
    covered = room.page.evaluate("""() => {
        for (const id of ["flights", "votes"]) document.getElementById(id).style.pointerEvents = "auto";
        return [...document.querySelectorAll(".lane .buttons button:not([hidden])")].filter((button) => {
            button.scrollIntoView({block: "center"});
            const {x, y, width, height} = button.getBoundingClientRect();
            return document.elementFromPoint(x + width / 2, y + height / 2) !== button;
        }).map((button) => button.ariaLabel);
    }""")
    assert covered == []


def test_the_legend_has_each_look_of_a_box_and_each_sign(room):
    missing = "Object.keys(LOOKS).filter((look) => !document.querySelector(`#legend .cell.${look}`))"
    assert room.page.evaluate(missing) == []
    legend = room.page.inner_text("#legend")
    assert [sign for sign in (NEW_LEADER, OTHER, REFUSED, REPEAT, "✓") if sign not in legend] == []


# Notes each state in which a follower's box was: index of the entry -> states.
NOTE_STATES = """() => {
    window.states = {};
    const note = () => document.querySelectorAll(".lane.follower .cell:not([hidden])").forEach(
        (box) => (states[box.dataset.index] ||= new Set()).add(box.classList[1]));
    new MutationObserver(note).observe(document.getElementById("lanes"), {subtree: true, attributes: true});
}"""


def test_step_by_step_an_entry_is_seen_in_every_state(room):
    room.all_up()
    room.page.click("text=step by step")
    room.page.wait_for_selector("#step:not([hidden])")
    room.page.evaluate(NOTE_STATES)
    boxes = "[...document.querySelectorAll('.lane.leader .cell:not([hidden])')]"
    # The next entry may be on its way already. The one after it is seen from its beginning.
    index = room.page.evaluate(f"Math.max(...{boxes}.map((box) => +box.dataset.index))") + 2
    while not room.page.evaluate("(index) => states[index]?.has('applied')", index):
        room.page.click("#step")
        room.page.wait_for_timeout(500)
    seen = room.page.evaluate("(index) => [...states[index]]", index)
    assert {"coming", "stored", "committed", "applied"} <= set(seen)
    room.page.click("text=in slow motion")


def test_the_page_contradicts_no_node_for_longer_than_a_second(room, demo):
    """While a leader is killed. The second is longer by what this machine takes to ask the nodes and the page."""
    [old] = room.lanes("leader")
    room.page.click(f"[aria-label='Kill {old}']")
    since, longest, slowest, samples = {}, 0.0, 0.0, 0
    while samples < 40 or room.lanes("leader") in ([], [old]):
        began = clock.monotonic()
        said = {node_id: status for node_id in room.nodes() if (status := demo.status(node_id)) is not None}
        shown = room.shown()
        now = clock.monotonic()
        for node_id, status in said.items():
            role, *numbers = shown[node_id]
            own = [status[key] for key in ("current_term", "commit_index", "last_applied")]
            is_older = any(page < node for page, node in zip(numbers, own, strict=True))
            if is_older or (role != status["role"] and numbers[0] == own[0]):
                longest = max(longest, now - since.setdefault(node_id, began))
            else:
                since.pop(node_id, None)
        slowest = max(slowest, now - began)
        samples += 1
    assert longest < 1 + 2 * slowest, slowest
    assert old not in said


def test_a_visitor_pays_in_and_sees_the_money_on_each_server(room):
    violations = violations_of(room.page)
    room.open()
    only_its_own_page_may_act(room.address)
    room.page.fill("#name", "Zoe")
    room.page.dblclick("#pay button")
    room.wait("document.getElementById('lines').textContent.includes('Zoe is told: your deposit is safe.')")
    row = "[...document.querySelectorAll('#rows tbody tr')].find((row) => row.cells[0].textContent === 'Zoe')"
    room.wait(f"((row) => row && [...row.cells].slice(1).every((cell) => cell.textContent === '10'))({row})")
    assert room.story().count("Zoe is told") == 1
    assert room.page.query_selector_all("td.wrong") == []
    assert violations == []


def only_its_own_page_may_act(address):
    body = json.dumps({"action": "kill", "on": "a"}).encode()
    request = urllib.request.Request(f"{address}act", body, {"Origin": "http://elsewhere.example"}, method="POST")
    with pytest.raises(urllib.error.HTTPError, match="403") as refused:
        urllib.request.urlopen(request, timeout=10)
    refused.value.close()
    request = urllib.request.Request(f"{address}act", b'{"action": "sell", "on": "a"}', method="POST")
    with pytest.raises(urllib.error.HTTPError, match="400") as refused:
        urllib.request.urlopen(request, timeout=10)
    assert "'sell' is not one of kill, cut, back, scene, pace" in refused.value.read().decode()
    refused.value.close()


def test_the_page_is_for_everybody(room):
    """By keyboard, on a phone, without motion, with a screen reader, in light and dark."""
    from axe_playwright_python.sync_playwright import Axe

    page = room.page
    page.emulate_media(reduced_motion="reduce")
    found = []
    for scheme in ("light", "dark"):
        page.emulate_media(color_scheme=scheme)
        results = Axe().run(page, options={"resultTypes": ["violations"]}).response
        found += [(scheme, each["id"], each["nodes"][0]["html"]) for each in results["violations"]]
    assert found == []
    page.focus("#lead [data-word=majority]")
    assert "have a node in common" in page.inner_text("#tip")
    page.keyboard.press("Escape")
    assert page.is_hidden("#tip")
    page.keyboard.press("Tab")
    page.keyboard.press("Enter")
    page.wait_for_selector("[data-scene=election][aria-pressed=true]")
    room.wait("document.getElementById('spoken').textContent.includes('leads')")
    page.keyboard.press("Enter")
    room.all_up()
    page.set_viewport_size({"width": 390, "height": 800})
    assert page.evaluate(TOO_WIDE) == 0


def test_at_the_end_all_databases_are_equal(room, demo):
    assert demo.end() == 0, demo.text()
    room.wait("document.getElementById('health').textContent.startsWith('The demo has ended')")
    assert room.page.query_selector_all("button:not(.word):not([disabled])") == []
    assert "raft playground" in demo.text()
    assert "is up (1 of " in demo.text()
    assert "OK: all databases equal, no money made or lost." in demo.text()
