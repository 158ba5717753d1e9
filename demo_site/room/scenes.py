"""Five scenes, each of which injects a failure into real nodes and waits for them to respond.

A scene starts by restoring all nodes. It can be left at any time, which also restores them.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator
from typing import NamedTuple

from demo_site.room.room import Room
from demo_site.room.visitors import Visitors

NOTE = {"text": "Thank you!"}
MISSED = 2_400  # entries that a server misses while it is away
AT_ONCE = 150  # how many of those are in flight at a time
READING = 2.5  # seconds to read a sentence before the next action

WORDS = ("no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine")


def word(number: int) -> str:
    return WORDS[number] if number < len(WORDS) else str(number)


def named(node_ids: list[str]) -> str:
    """Return "node a" or "nodes a, b and c", because a bare "a" reads as an article."""
    *others, last = node_ids
    return f"nodes {', '.join(others)} and {last}" if others else f"node {last}"


class Scene(NamedTuple):
    title: str
    point: str
    play: Callable[[Scenes], Awaitable[None]]


class Scenes:
    """Plays one scene at a time."""

    def __init__(self, room: Room, visitors: Visitors) -> None:
        self.room = room
        self.visitors = visitors
        self.most = (len(room.seen) - 1) // 2  # how many nodes may fail
        self._task: asyncio.Task[None] | None = None
        nodes, left = word(len(room.seen)), len(room.seen) - self.most
        self.scenes = {
            "election": Scene(
                "The leader dies", "The others elect a new one, and no confirmed payment is lost.", election
            ),
            "lonely": Scene(
                "A leader comes back", "Entries that only it stored were never confirmed, so they are replaced.", lonely
            ),
            "most": Scene(
                f"{word(self.most).capitalize()} of {nodes} {'dies' if self.most == 1 else 'die'}",
                f"{word(left).capitalize()} are still a majority, so payments continue.",
                most,
            ),
            "split": Scene(
                "The network splits", "Only the side with a majority can write, so the data never diverges.", split
            ),
            "behind": Scene(
                "A node catches up", f"It receives the {MISSED:,} entries that it missed, in order.", behind
            ),
        }
        room.view.show("scenes", [[name, scene.title, scene.point] for name, scene in self.scenes.items()])
        room.view.show("scene", "")

    def begin(self, name: str) -> None:
        self._end()
        self._task = asyncio.create_task(self._play(name))

    def leave(self) -> None:
        """End the scene, and bring back all nodes."""
        self._end()
        self._task = asyncio.create_task(self.all_up())

    def _end(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self.room.view.show("scene", "")

    async def _play(self, name: str) -> None:
        self.room.view.show("scene", name)
        await self.all_up()
        await self.scenes[name].play(self)
        self.room.view.show("scene", "")

    # Building blocks for scenes

    def say(self, text: str) -> None:
        self.room.story.say(text, "scene")

    async def read(self, seconds: float = READING) -> None:
        """Give the visitor time to read before the next action."""
        await asyncio.sleep(seconds)

    async def all_up(self) -> None:
        room = self.room
        if room.pace != "slow":
            room.set_pace("slow")
        for node_id in room.seen:
            room.bring_back(node_id)
        await room.until(lambda: len(room.up) == len(room.seen) and room.leader and self._agree())

    def _agree(self) -> bool:
        """Whether all nodes follow the leader, and have nearly all that it has."""
        room = self.room
        leads = room.seen[room.leader]
        return all(
            seen["term"] == leads["term"] and seen["leader"] == room.leader and room.behind(node_id) < 20
            for node_id, seen in room.seen.items()
        )

    async def payments(self, count: int) -> None:
        """Wait until `count` more payments have been acknowledged."""
        before = self.visitors.count
        await self.room.until(lambda: self.visitors.count >= before + count)

    async def caught_up(self, *node_ids: str) -> None:
        """Wait until these nodes have applied everything that is committed now."""
        room, goal = self.room, self.room.committed
        await room.until(lambda: all(each in room.up and room.seen[each]["applied"] >= goal for each in node_ids))

    @contextlib.contextmanager
    def nobody_else_pays(self) -> Iterator[None]:
        self.visitors.is_resting = True
        try:
            yield
        finally:
            self.visitors.is_resting = False


async def election(scenes: Scenes) -> None:
    room = scenes.room
    old = room.leader
    scenes.say(f"Node {old} leads, and sends each payment to all the others. In a moment, it will be killed.")
    await scenes.read()
    room.kill(old)
    await room.some_leader()
    await scenes.payments(2)
    new = await room.some_leader()
    scenes.say(f"Node {new} continues where node {old} left off. Node {old} restarts and catches up.")
    room.bring_back(old)
    await scenes.caught_up(old)
    scenes.say(f"Node {old} is up to date again and follows node {await room.some_leader()}.")


async def lonely(scenes: Scenes) -> None:
    room = scenes.room
    with scenes.nobody_else_pays():
        old = await write_alone(scenes)
        written = room.seen[old]["last"]
    scenes.say("These notes were never confirmed, because one node is not a majority.")
    await room.until(lambda: room.leader not in ("", old))
    await room.until(lambda: room.committed > written)
    scenes.say(f"The others have different entries at the same positions. Now node {old} comes back.")
    await scenes.read()
    room.bring_back(old)
    await scenes.caught_up(old)
    scenes.say(f"Node {old} now has the same log as the others. The unconfirmed notes have to be sent again.")


async def write_alone(scenes: Scenes) -> str:
    """Make a leader write entries that no other node receives. Returns that leader, which is cut off."""
    room = scenes.room
    while True:
        await room.some_leader()
        await scenes.caught_up(*room.seen)
        old = room.leader
        scenes.say(f"Node {old} leads. Its network fails, but it doesn't know that yet.")
        end = room.seen[old]["last"] + 3
        room.cut(old)
        writing = asyncio.create_task(room.pay(old, "note", [NOTE] * 3, timeout=3))
        while room.seen[old]["last"] < end and not writing.done():
            await scenes.read(0.05)
        if room.seen[old]["last"] >= end:
            scenes.say(f"Three people leave a note at node {old}. It stores the notes, but no other node responds.")
            await writing
            return old
        scenes.say(f"Node {old} noticed before anyone wrote. Trying again.")
        await scenes.all_up()


async def most(scenes: Scenes) -> None:
    room = scenes.room
    old = room.leader
    victims = [old, *(each for each in room.seen if each != old)][: scenes.most]
    left = len(room.seen) - len(victims)
    scenes.say(f"In a moment, {named(victims)} will be killed{' at once' if len(victims) > 1 else ''}.")
    await scenes.read()
    room.kill(*victims)
    await room.some_leader()
    await scenes.payments(3)
    few = f"{word(left).capitalize()} of {word(len(room.seen))}"
    scenes.say(f"{few} are left, and payments still succeed. With one fewer, they would stop.")
    await scenes.read(2 * READING)
    for node_id in victims:
        room.bring_back(node_id)
    await scenes.caught_up(*victims)
    scenes.say("All nodes are back and have caught up.")


async def split(scenes: Scenes) -> None:
    room = scenes.room
    old = room.leader
    few = [old, *(each for each in room.seen if each != old)][: scenes.most]
    many = [each for each in room.seen if each not in few]
    scenes.say(f"The network splits: {named(few)} cannot reach {named(many)}. All nodes are running.")
    room.cut(*few)
    await room.until(lambda: room.leader in many and all(room.seen[each]["role"] != "leader" for each in few))
    while await scenes.visitors.pay(old, timeout=2) != "refused":
        await scenes.read(0.1)
    minority = f"{word(len(few))} of {word(len(room.seen))} {'is' if len(few) == 1 else 'are'}"
    scenes.say(f"Somebody pays at node {old}. It refuses: {minority} not a majority.")
    await scenes.read()
    while await scenes.visitors.pay(await room.some_leader()) != "done":
        await scenes.read(0.1)
    scenes.say(f"Somebody pays at node {room.leader}. It succeeds: {word(len(many))} are a majority.")
    await scenes.read()
    for node_id in few:
        room.bring_back(node_id)
    await scenes.caught_up(*few)
    scenes.say("The network is repaired. Only one side could write, so all nodes agree.")


async def behind(scenes: Scenes) -> None:
    room = scenes.room
    away = next(each for each in reversed(room.seen) if each != room.leader)
    scenes.say(f"Node {away} is killed. The others store {MISSED:,} notes as fast as they can.")
    room.kill(away)
    with scenes.nobody_else_pays():
        room.set_pace("live")
        while room.behind(away) < MISSED:
            # Each note is an entry, whereas many calls of a command would share one.
            await room.pay(await room.some_leader(), "note", [NOTE] * AT_ONCE, timeout=60)
        room.set_pace("slow")
        scenes.say(f"Node {away} is {room.behind(away):,} entries behind. It restarts and reports its last entry.")
        await scenes.read()
        room.bring_back(away)
        await scenes.caught_up(away)
    scenes.say(f"Node {away} has caught up: the same entries, in the same order.")
