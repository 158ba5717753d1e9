"""rqlite, which replicates SQLite with Raft, through its HTTP API."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

from benchmarks.load import TIMEOUT
from benchmarks.processes import Processes
from benchmarks.systems import Put, addresses
from benchmarks.systems.json_http import JsonConnection, Refused, call_once

SCHEMA: Final = "CREATE TABLE item (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT NOT NULL)"
PUT: Final = "INSERT INTO item (name) VALUES (?)"


class RqliteTarget(NamedTuple):
    address: str

    def connect(self) -> Put:
        connection = JsonConnection(self.address, timeout=TIMEOUT)
        return lambda key, value: check(connection.call("/db/execute", [[PUT, value.decode()]]))


def check(answer: Any) -> None:
    """Raise Refused if a statement has failed, which rqlite reports with status 200."""
    for result in answer["results"]:
        if "error" in result:
            raise Refused(result["error"])


@contextmanager
def start(directory: Path) -> Iterator[RqliteTarget]:
    clients, peers = addresses()

    def leader() -> str | None:
        nodes = call_once(clients["a"], "/nodes?ver=2")["nodes"]
        is_whole = sum(bool(node.get("reachable")) for node in nodes) == len(clients)
        return next((clients[node["id"]] for node in nodes if is_whole and node.get("leader")), None)

    with Processes(directory) as processes:
        for name in clients:
            options = [f"-node-id={name}", f"-http-addr={clients[name]}", f"-raft-addr={peers[name]}"]
            joins = [f"-bootstrap-expect={len(peers)}", f"-join={','.join(peers.values())}"]
            processes.start(name, ["rqlited", *options, *joins, directory / name])
        address = processes.wait_until(leader, "rqlite has a leader")
        check(call_once(address, "/db/execute", [SCHEMA]))
        yield RqliteTarget(address)
