"""The state that the page draws, as named sections. A section that changes is replaced by a new object."""

import asyncio
import sqlite3
from pathlib import Path
from typing import Any

from raftlog.operations.status.report import ClusterReport
from raftlog.operations.status.sentences import health

SHOWN = ("role", "term", "leader", "last", "stored", "committed", "applied", "terms")


class View(dict[str, Any]):
    """Maps each section's name to a JSON-serializable value."""

    def show(self, part: str, value: Any) -> None:
        if self.get(part) != value:
            self[part] = value

    async def show_bank(self, node_id: str, database: Path, applied: int | None) -> None:
        """Read a node's rows if it has applied anything since they were last read."""
        shown = self.get(f"bank:{node_id}")
        if shown is None or shown["applied"] != applied:
            bank = await asyncio.to_thread(bank_of, database)
            if bank is not None:
                self.show(f"bank:{node_id}", bank | {"applied": applied})


def health_of(nodes: int, up: int, together: int, leader: str) -> str:
    """Describe the cluster's health. `together` is how many of the running nodes can reach each other."""
    if together == up:
        return health(ClusterReport(voters=nodes, voters_answering=up, voters_up=up, leader_id=leader or None))
    running = f"All {nodes} are up" if up == nodes else f"{up} of {nodes} are up"
    end = "still a majority" if together > nodes // 2 else "no majority, so no transfer can be committed"
    connected = "no two" if together == 1 else together
    return f"{running}, {connected} can reach each other: {end}."


def bank_of(path: Path) -> dict[str, Any] | None:
    """Return the accounts in a node's database, or None if it has no tables yet."""
    try:
        database = sqlite3.connect(f"file:{path}?mode=ro", uri=True, timeout=1)
    except sqlite3.OperationalError:
        return None
    try:
        rows = database.execute("SELECT name, balance, paid_in FROM bank_account ORDER BY id").fetchall()
        [transfers] = database.execute("SELECT count(*) FROM bank_transfer").fetchone()
    except sqlite3.OperationalError:
        return None
    finally:
        database.close()
    accounts = [(name, balance) for name, balance, _ in rows]
    return {"accounts": accounts, "paid_in": sum(row[2] for row in rows), "transfers": transfers}
