"""A visitor's deposit always gets its outcome, and the scenes' titles agree with the number of nodes."""

import asyncio

import pytest

from demo_site.room import visitors as module
from demo_site.room.room import Room
from demo_site.room.scenes import scenes_for
from demo_site.room.story import Story
from demo_site.room.view import View
from demo_site.room.visitors import Visitors


class ScriptedRoom:
    """Gives these answers in turn. For None, the node is killed before it answers."""

    until, some_leader, leader = Room.until, Room.some_leader, "a"

    def __init__(self, up, answers=()):
        self.up, self.answers = up, list(answers)
        self.view = View()
        self.story = Story(self.view)
        self.keys = []

    def with_majority(self):
        return self.up if len(self.up) > 1 else []

    async def pay(self, node_id, command, payments, timeout):
        self.keys.append(payments[0]["idempotency_key"])
        if (answer := self.answers.pop(0)) is None:
            self.up.remove(node_id)
            await asyncio.sleep(timeout)
        return [answer]


@pytest.mark.parametrize("answers", [["done"], ["unknown", "refused", "done"], [None, "done"]])
def test_a_deposit_is_repeated_with_one_key_until_it_is_confirmed(monkeypatch, answers):
    monkeypatch.setattr(module, "FLIGHT", 0)
    room = ScriptedRoom(["a", "b", "c"], answers)
    visitors = Visitors(room)

    async def deposit():
        visitors.pay_in("Zoe")
        await asyncio.sleep(0)
        assert room.view.get("has_open_deposit")
        await room.until(lambda: "is safe" in str(room.view.get("deposit")))

    asyncio.run(asyncio.wait_for(deposit(), 20))
    assert room.keys == ["deposit-1"] * len(answers)
    assert visitors.paid_in == 10_00
    assert not room.view["has_open_deposit"]


def test_the_accounts_are_opened_even_if_the_first_leader_dies(monkeypatch):
    monkeypatch.setattr(module, "PEOPLE", ["Ada"])
    room = ScriptedRoom(["a", "b", "c"], ["unknown", "done"])
    asyncio.run(Visitors(room)._open_accounts())
    assert room.keys == ["open-Ada"] * 2


def test_the_next_payment_waits_for_a_request_to_a_site():
    room, waiting = ScriptedRoom(["a", "b", "c"]), ["a"]
    room.pace, room.with_waiting_request = "live", lambda: waiting

    async def finish_request():
        pause = asyncio.create_task(Visitors(room)._pause())
        await asyncio.sleep(2 * module.PAUSES["live"])
        assert not pause.done()
        waiting.clear()
        await pause

    asyncio.run(asyncio.wait_for(finish_request(), 20))


@pytest.mark.parametrize(("up", "cause"), [([], "No node is running"), (["a"], "No node can reach a majority")])
def test_without_a_majority_a_deposit_and_a_step_say_why_nothing_happens(up, cause):
    room = ScriptedRoom(up)
    Visitors(room).pay_in("Zoe")
    assert f"Zoe’s deposit was not made. {cause}" in room.view["deposit"][0]
    Visitors(room).step()
    assert f"There is no next step. {cause}" in room.view["line:2"][0]


@pytest.mark.parametrize(("nodes", "title"), [(3, "One of three dies"), (7, "Three of seven die")])
def test_a_title_agrees_with_its_number(nodes, title):
    assert scenes_for(nodes)["most"].title == title
