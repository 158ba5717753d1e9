"""Five scenes, each of which injects a failure into real nodes and waits for them to respond.

A scene may rely on the nodes being as it has left them, because the player ends it as soon as they are not.
"""

import asyncio

from demo_site.room.player import READING, Scene, SceneFailed, ScenePlayer
from demo_site.room.visitors import STEPS_TIMEOUT
from demo_site.room.words import named, word

NOTE = {"text": "Thank you!"}
MISSED = 2_400  # entries that a server misses while it is away
AT_ONCE = 150  # how many of those are in flight at a time
ATTEMPTS = 3  # to have a leader write before it notices that it is cut off


def scenes_for(nodes: int) -> dict[str, Scene]:
    victims = (nodes - 1) // 2
    return {
        "election": Scene(
            "The leader dies", "The others elect a new one, and no confirmed transfer is lost.", election
        ),
        "lonely": Scene(
            "A leader comes back", "Entries that only it stored were never confirmed, so they are replaced.", lonely
        ),
        "most": Scene(
            f"{word(victims).capitalize()} of {word(nodes)} {'dies' if victims == 1 else 'die'}",
            f"{word(nodes - victims).capitalize()} are still a majority, so transfers continue.",
            most,
        ),
        "split": Scene(
            "The network splits", "Only the side with a majority can write, so the data never diverges.", split
        ),
        "behind": Scene("A node catches up", f"It receives the {MISSED:,} entries that it missed, in order.", behind),
    }


async def election(player: ScenePlayer) -> None:
    room = player.room
    player.say(f"Node {room.leader} leads, and sends each transfer to all the others. In a moment, the leader dies.")
    await player.read()
    old = await room.some_leader()
    player.kill(old)
    await room.some_leader()
    await player.transfers(2)
    new = await room.some_leader()
    player.say(f"Node {new} continues where node {old} left off. Node {old} restarts and catches up.")
    player.bring_back(old)
    await player.caught_up(old)
    leader = await room.some_leader()
    player.say(f"Node {old} is up to date again and {'leads' if leader == old else f'follows node {leader}'}.")


async def lonely(player: ScenePlayer) -> None:
    room = player.room
    with player.nobody_else_pays():
        old = await write_alone(player)
        written = room.seen[old]["last"]
    player.say("These notes were never confirmed, because one node is not a majority.")
    await room.until(lambda: room.leader not in ("", old))
    await room.until(lambda: room.committed > written)
    player.say(f"The others have different entries at the same positions. Now node {old} comes back.")
    await player.read()
    player.bring_back(old)
    await player.caught_up(old)
    player.say(f"Node {old} now has the same log as the others. The unconfirmed notes have to be sent again.")


async def write_alone(player: ScenePlayer) -> str:
    """Make a leader write entries that no other node receives. Return that leader, which is cut off."""
    room = player.room
    for attempt in range(1, ATTEMPTS + 1):
        old = await player.idle_leader()
        player.say(f"Node {old} leads. Its network fails, but it doesn't know that yet.")
        end = room.seen[old]["last"] + 3
        player.cut(old)
        writing = asyncio.create_task(room.pay(old, "note", [NOTE] * 3, timeout=3))
        try:
            while room.seen[old]["last"] < end and not writing.done():
                await player.read(0.05)
            if room.seen[old]["last"] >= end:
                player.say(f"Three people leave a note at node {old}. It stores the notes, but no other node responds.")
                await writing
                return old
        finally:
            writing.cancel()
        if attempt < ATTEMPTS:
            player.say(f"Node {old} did not store three notes while it still led. Trying again.")
            player.bring_back(old)
    raise SceneFailed(f"in {word(ATTEMPTS)} attempts, no leader stored the notes while it was cut off")


async def most(player: ScenePlayer) -> None:
    room = player.room
    old = room.leader
    victims = [old, *(each for each in room.seen if each != old)][: player.most]
    left = len(room.seen) - len(victims)
    player.say(f"In a moment, {named(victims)} will be killed{' at once' if len(victims) > 1 else ''}.")
    await player.read()
    player.kill(*victims)
    await room.some_leader()
    await player.transfers(3)
    few = f"{word(left).capitalize()} of {word(len(room.seen))}"
    player.say(f"{few} are left, and transfers still succeed. With one fewer, they would stop.")
    await player.read(2 * READING)
    player.bring_back(*victims)
    await player.caught_up(*victims)
    player.say("All nodes are back and have caught up.")


async def split(player: ScenePlayer) -> None:
    room = player.room
    old = room.leader
    few = [old, *(each for each in room.seen if each != old)][: player.most]
    many = [each for each in room.seen if each not in few]
    player.say(f"The network splits: {named(few)} cannot reach {named(many)}. All nodes are running.")
    player.cut(*few)
    await room.until(lambda: room.leader in many and all(room.seen[each]["role"] != "leader" for each in few))
    while await player.visitors.pay(old, timeout=2) != "refused":
        await player.read(0.1)
    minority = f"{word(len(few))} of {word(len(room.seen))} {'is' if len(few) == 1 else 'are'}"
    player.say(f"Somebody pays at node {old}. It refuses: {minority} not a majority.")
    await player.read()
    while await player.visitors.pay(payer := await room.some_leader(), STEPS_TIMEOUT) != "done":
        await player.read(0.1)
    player.say(f"Somebody pays at node {payer}. It succeeds: {word(len(many))} are a majority.")
    await player.read()
    player.bring_back(*few)
    await player.caught_up(*few)
    player.say("The network is repaired. Only one side could write, so all nodes agree.")


async def behind(player: ScenePlayer) -> None:
    room = player.room
    away = next(each for each in reversed(room.seen) if each != room.leader)
    player.say(f"Node {away} is killed. The others store {MISSED:,} notes as fast as they can.")
    player.kill(away)
    with player.nobody_else_pays():
        room.set_pace("live")
        try:
            while room.behind(away) < MISSED:
                # Each note is an entry, whereas many calls of a command would share one.
                answers = await room.pay(await room.some_leader(), "note", [NOTE] * AT_ONCE, timeout=60)
                if set(answers) == {"done"}:
                    player.note_progress()
        finally:
            if room.pace == "live":  # unless the visitor has chosen another
                room.set_pace("slow")
        player.say(f"Node {away} is {room.behind(away):,} entries behind. It restarts and reports its last entry.")
        await player.read()
        player.bring_back(away)
        await player.caught_up(away)
    player.say(f"Node {away} has caught up: the same entries, in the same order.")
