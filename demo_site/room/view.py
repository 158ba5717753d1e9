"""The picture of the room that the page draws, in parts: a part that changes becomes another object."""

import asyncio
import sqlite3
from pathlib import Path
from typing import TYPE_CHECKING, Any

from demo_site.room.held import VOTES
from raftlog.cluster.status import health

if TYPE_CHECKING:
    from demo_site.room.room import Room

SHOWN = ("role", "term", "leader", "last", "stored", "committed", "applied", "terms")


class View(dict[str, Any]):
    """Part -> value, ready for JSON."""

    def show(self, part: str, value: Any) -> None:
        if self.get(part) != value:
            self[part] = value

    def look(self, room: "Room") -> None:
        """Show the nodes, the messages on their way, and how the cluster is."""
        reach = room.reach()
        for node_id, seen in room.seen.items():
            node = {key: seen.get(key) for key in SHOWN}
            node |= {"state": room.state_of(node_id), "cut": room.is_cut(node_id), "reaches": reach[node_id]}
            self.show(f"node:{node_id}", node)
        self.show("held", held_messages(room))
        self.show("leader", room.leader)
        self.show("pace", room.pace)
        self.show("health", health_of(len(room.seen), len(room.up), max(reach.values()), room.leader))

    async def look_at_banks(self, room: "Room") -> None:
        """Read the rows of each node that has applied something since the last look."""
        for node in room.cluster:
            applied = room.seen[node.node_id].get("applied")
            shown = self.get(f"bank:{node.node_id}")
            if node.is_running and (shown is None or shown["applied"] != applied):
                bank = await asyncio.to_thread(bank_of, node.database)
                if bank is not None:
                    self.show(f"bank:{node.node_id}", bank | {"applied": applied})


def health_of(nodes: int, up: int, together: int, leader: str) -> str:
    """One sentence. `together`: how many of the nodes that are up can reach each other."""
    if together == up:
        return health({"voters": nodes, "voters_up": up, "leader_id": leader or None})
    run = f"All {nodes} run" if up == nodes else f"{up} of {nodes} run"
    end = "still a majority" if together > nodes // 2 else "no majority, so no payment counts"
    return f"{run}, {together} are in touch: {end}."


def held_messages(room: "Room") -> list[list[Any]]:
    """[id, kind, from, to, first entry, last entry, when it arrives] of each message on its way."""
    held = []
    for node_id, seen in room.seen.items():
        for number, kind, peer, *rest in seen.get("held", ()):
            # A message of a node that was killed, cut off or deposed arrives nowhere.
            asks = "candidate" if kind in VOTES else "leader"
            if seen["role"] == asks and room.state_of(node_id) == "up" and room.can_reach(node_id, peer):
                ends = [peer, node_id] if kind in ("stored", *VOTES) else [node_id, peer]
                held.append([f"{seen['pid']}.{number}", kind, *ends, *rest])
    return held


def bank_of(path: Path) -> dict[str, Any] | None:
    """The accounts in a node's database. None: it has no tables yet."""
    try:
        database = sqlite3.connect(f"file:{path}?mode=ro", uri=True, timeout=1)
    except sqlite3.OperationalError:
        return None
    try:
        rows = database.execute("SELECT name, balance, paid_in FROM bank_account ORDER BY id").fetchall()
    except sqlite3.OperationalError:
        return None
    finally:
        database.close()
    return {"accounts": [(name, balance) for name, balance, _ in rows], "paid_in": sum(row[2] for row in rows)}
