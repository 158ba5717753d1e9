"""Plays one scene at a time.

A scene starts by restoring all nodes. It can be left at any time, which also restores them. If anything but the scene
kills, cuts off or brings back a node, the scene's next sentences could be false or never come. It therefore ends there,
with the nodes as they are.

Real nodes need not do what a scene waits for, above all on a busy machine. A scene that makes no progress for
STALL_TIMEOUT gives up, says so, and restores all nodes.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from typing import Any, NamedTuple

from demo_site.room.room import POLL_INTERVAL, Room
from demo_site.room.story import terms
from demo_site.room.visitors import Visitors
from demo_site.room.words import are
from raftlog.utils import clock

logger = logging.getLogger(__name__)

READING = 2.5  # seconds to read a sentence before the next action
STALL_TIMEOUT = 90.0  # seconds
RECOVERED = "All nodes are up and connected."


class SceneFailed(Exception):
    """The scene cannot show what it is about. The message completes a sentence that ends with "because"."""


class Scene(NamedTuple):
    title: str
    point: str
    play: Callable[[ScenePlayer], Awaitable[None]]


class ScenePlayer:
    def __init__(self, room: Room, visitors: Visitors, scenes: dict[str, Scene]) -> None:
        self.room = room
        self.visitors = visitors
        self.scenes = scenes
        self.most = (len(room.seen) - 1) // 2  # how many nodes may fail
        self._task: asyncio.Task[None] | None = None
        self._own_faults = room.faults()  # as the scene has left them
        self._progress_at = clock.monotonic()
        room.view.show("scenes", [[name, scene.title, scene.point] for name, scene in scenes.items()])
        room.view.show("scene", "")

    def begin(self, name: str) -> None:
        self._start(self._play(name))
        self.room.view.show("scene", name)

    def leave(self) -> None:
        """End the scene, and bring back all nodes."""
        self._start(self._recover())

    async def run(self) -> None:
        """Watch the nodes until the event loop ends, because one can also be killed from a terminal."""
        while True:
            self.end_if_disturbed()
            self._give_up_if_stalled()
            await asyncio.sleep(POLL_INTERVAL)

    def _give_up_if_stalled(self) -> None:
        if self.room.pace == "steps":
            self.note_progress()  # the scene is waiting for the visitor
        elif self.room.view["scene"] and clock.monotonic() > self._progress_at + STALL_TIMEOUT:
            self._give_up(f"the nodes did not reach its next step within {STALL_TIMEOUT:g} seconds")

    def _give_up(self, reason: str) -> None:
        if scene := self._end():
            self.say(f"The scene “{scene.title}” gives up, because {reason}. You can play it again.")
            self.leave()

    def end_if_disturbed(self) -> None:
        if self.room.faults() != self._own_faults and (scene := self._end()):
            self.say(f"That ends the scene “{scene.title}”. {self._situation()}")

    def _situation(self) -> str:
        room = self.room
        killed = room.faults().killed
        running = [node_id for node_id in room.seen if node_id not in killed]
        cut = [node_id for node_id in running if room.is_cut(node_id)]
        faults = [are(node_ids, state) for node_ids, state in ((killed, "down"), (cut, "cut off")) if node_ids]
        if not faults:
            return "No node is down or cut off any more."
        if any(sum(room.can_reach(one, other) for other in running) >= room.majority for one in running):
            return " ".join([*faults, "The others are a majority, so transfers can continue."])
        return " ".join([*faults, "No majority is left, so transfers stop until you bring enough nodes back."])

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        if scene := self._end():
            self.say(f"You leave the scene “{scene.title}”.")
        self.bring_back(*self.room.seen)
        self.note_progress()
        self._task = asyncio.create_task(work)

    def _end(self) -> Scene | None:
        """Return the scene that was playing, if any."""
        if self._task is not None:
            self._task.cancel()
        scene = self.scenes.get(self.room.view["scene"])
        self.room.view.show("scene", "")
        return scene

    async def _play(self, name: str) -> None:
        try:
            if not self._is_ready():
                self.say(f"{self._starting()} The scene begins once all nodes follow one leader.".lstrip())
            await self.all_up()
            await self.scenes[name].play(self)
        except SceneFailed as error:
            self._give_up(str(error))
        except Exception:
            logger.exception("The scene %r failed", name)
            self._give_up("of an error, which the terminal shows")
        else:
            self.room.view.show("scene", "")

    async def _recover(self) -> None:
        if starting := self._starting():
            self.say(starting)
        await self.all_up()
        self.say(RECOVERED)

    def _starting(self) -> str:
        """Return a sentence that names the nodes that are starting, or "" if all are up."""
        node_ids = [node_id for node_id in self.room.seen if node_id not in self.room.up]
        return are(node_ids, "starting") if node_ids else ""

    # Building blocks for scenes

    def say(self, text: str) -> None:
        self.room.story.say(text, "scene")
        self.note_progress()

    def note_progress(self) -> None:
        """Restart the stall timeout. A loop that calls this, or say(), must have a limit of its own."""
        self._progress_at = clock.monotonic()

    async def read(self, seconds: float = READING) -> None:
        """Give the visitor time to read before the next action."""
        await asyncio.sleep(seconds)

    def kill(self, *node_ids: str) -> None:
        self.room.kill(*node_ids)
        self._own_faults = self.room.faults()

    def cut(self, *node_ids: str) -> None:
        self.room.cut(*node_ids)
        self._own_faults = self.room.faults()

    def bring_back(self, *node_ids: str) -> None:
        for node_id in node_ids:
            self.room.bring_back(node_id)
        self._own_faults = self.room.faults()

    async def all_up(self) -> None:
        """Bring back all nodes, and wait in slow motion until they are ready for a scene."""
        room = self.room
        self.bring_back(*room.seen)
        if room.pace == "steps":
            room.set_pace("slow")
        await room.until(lambda: self.visitors.have_begun)
        if room.pace == "live":
            room.set_pace("slow")
        await room.until(self._is_ready)

    async def idle_leader(self) -> str:
        """Return the leader, once all nodes are ready and no payment is under way."""
        room = self.room
        await room.until(lambda: self._is_ready() and not any(seen["proposing"] for seen in room.seen.values()))
        return room.leader

    def _is_ready(self) -> bool:
        """Return whether all nodes follow a leader that accepts writes, and have nearly all that it has."""
        room = self.room
        if len(room.up) < len(room.seen) or not room.leader:
            return False
        leads = room.seen[room.leader]
        # A new leader accepts no write until it has applied an entry of its own term.
        if terms(leads).get(leads["applied"]) != leads["term"]:
            return False
        return all(
            seen["term"] == leads["term"] and seen["leader"] == room.leader and room.behind(node_id) < 20
            for node_id, seen in room.seen.items()
        )

    async def transfers(self, count: int) -> None:
        """Wait until `count` more transfers have been acknowledged."""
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
