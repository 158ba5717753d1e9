"""Every scene ends, or gives up and says so, whatever the nodes do."""

import asyncio

import pytest

from demo_site.room import player as module
from demo_site.room.player import RECOVERED, Scene, ScenePlayer
from demo_site.room.room import Faults, Room
from demo_site.room.scenes import ATTEMPTS, scenes_for
from demo_site.room.story import Story
from demo_site.room.view import View


class StuckRoom:
    """Nodes that never elect another leader than a, and that refuse every payment."""

    until, some_leader, behind, committed = Room.until, Room.some_leader, Room.behind, Room.committed

    def __init__(self, count=3):
        state = {"term": 2, "leader": "a", "last": 9, "committed": 9, "applied": 9, "terms": [1, 2], "proposing": 0}
        self.seen = {node_id: dict(state) for node_id in "abcdefg"[:count]}
        self.view = View()
        self.story = Story(self.view)
        self.pace = "slow"
        self.killed, self.cut_off, self.starting = set(), set(), set()
        self.cuts = 0

    @property
    def up(self):
        return [node_id for node_id in self.seen if node_id not in self.killed | self.starting]

    @property
    def leader(self):
        return "a" if "a" in self.up else ""

    def faults(self):
        return Faults(tuple(sorted(self.killed)), tuple(sorted(self.cut_off)))

    def kill(self, *node_ids):
        self.killed.update(node_ids)

    def cut(self, *node_ids):
        self.cuts += 1
        self.cut_off.update(node_ids)

    def bring_back(self, node_id):
        self.killed.discard(node_id)
        self.cut_off.discard(node_id)

    def set_pace(self, pace):
        self.pace = pace

    async def pay(self, node_id, command, payments, timeout):
        await asyncio.sleep(0)
        return ["refused"] * len(payments)

    def told(self):
        return [line[0] for key, line in self.view.items() if key.startswith("line:")]


class IdleVisitors:
    have_begun, count = True, 0


@pytest.fixture(autouse=True)
def no_reading(monkeypatch):
    monkeypatch.setattr(ScenePlayer, "read", lambda self, seconds=0: asyncio.sleep(0))


def play(room, name, until=RECOVERED, scenes=None):
    """Play a scene until the story has a line with this text, and return the story."""

    async def main():
        player = ScenePlayer(room, IdleVisitors(), scenes or scenes_for(len(room.seen)))
        watching = asyncio.create_task(player.run())
        if name:
            player.begin(name)
        else:
            player.leave()
        await room.until(lambda: any(until in line for line in room.told()))
        watching.cancel()

    asyncio.run(asyncio.wait_for(main(), 20))
    return room.told()


@pytest.mark.parametrize("count", [3, 7])
@pytest.mark.parametrize("name", scenes_for(3))
def test_a_scene_that_makes_no_progress_gives_up_and_restores_the_nodes(monkeypatch, name, count):
    monkeypatch.setattr(module, "STALL_TIMEOUT", 0.05)
    room = StuckRoom(count)
    assert f"The scene “{scenes_for(count)[name].title}” gives up, because " in play(room, name)[-2]
    assert (room.view["scene"], room.faults(), room.pace) == ("", Faults((), ()), "slow")


def test_a_scene_does_not_give_up_while_it_waits_for_the_visitors_steps(monkeypatch):
    monkeypatch.setattr(module, "STALL_TIMEOUT", -1)
    room = StuckRoom()
    player = ScenePlayer(room, IdleVisitors(), scenes_for(3))
    room.pace, room.view["scene"] = "steps", "most"
    player._give_up_if_stalled()
    assert room.view["scene"] == "most"


def test_only_a_few_leaders_are_cut_off_in_vain():
    room = StuckRoom()
    assert "no leader stored the notes" in play(room, "lonely")[-2]
    assert room.cuts == ATTEMPTS


@pytest.mark.parametrize("unready", [{"applied": 8}, {"proposing": 1}])
def test_a_leader_is_not_cut_off_before_it_can_store_the_notes(monkeypatch, unready):
    monkeypatch.setattr(module, "STALL_TIMEOUT", 0.05)
    room = StuckRoom()
    room.seen["a"] |= unready
    play(room, "lonely", until="gives up")
    assert room.cuts == 0


def test_a_scene_that_raises_gives_up(caplog):
    async def broken(player):
        raise KeyError("x")

    assert "gives up, because of an error" in play(StuckRoom(), "x", scenes={"x": Scene("X", "", broken)})[0]
    assert "KeyError" in caplog.text


@pytest.mark.parametrize("name", ["election", ""])
def test_the_story_names_the_nodes_that_a_scene_or_its_end_waits_for(name):
    room = StuckRoom()
    room.starting = {"b", "c"}
    assert play(room, name, until="starting")[0].startswith("Nodes b and c are starting.")
