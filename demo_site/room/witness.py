"""Runs inside each node of `manage.py demo --serve`, reporting its state to the room and executing its requests.

Both use JSON datagrams between Unix sockets in one directory, so no process has to reconnect after a kill.
"""

import asyncio
import itertools
import json
import math
import os
import socket
import threading
from collections.abc import Coroutine
from pathlib import Path
from typing import Any

from django.conf import settings
from django.db import OperationalError, connection
from msgspec.structs import asdict

from demo_site.room.held import WAITS, HeldChannel, Pace
from demo_site.room.labels import label_of
from demo_site.room.open_requests import OpenRequests
from raftlog import max_staleness
from raftlog.client.propose import current_session
from raftlog.client.this_process import current_node
from raftlog.exceptions import NotProposed, OutcomeUnknown, RaftlogError
from raftlog.operations.inspection.entries import ALL_VALUES, describe
from raftlog.operations.inspection.requests import ListElectionEvents
from raftlog.raft.consensus.entries import EntryBatch
from raftlog.raft.consensus.log import RaftLog
from raftlog.utils import clock

DIRECTORY_VARIABLE = "RAFTLOG_ROOM"  # the environment variable that names the sockets' directory
ROOM = "room"  # the room's socket there; a node's socket is named after the node
INTERVAL = 0.04  # seconds between checks for changes
SIGN_OF_LIFE = 1.0  # seconds after which a report is sent even if nothing changed
TAIL = 40  # newest entries whose terms are sent
MAX_BYTES = 200_000


def open_socket(path: Path) -> socket.socket:
    """Open a datagram socket at `path`, replacing any that a killed process left behind."""
    path.unlink(missing_ok=True)
    opened = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 2 * MAX_BYTES)
    # On macOS, a datagram must also fit into the receiver's buffer, which has only 4 KiB by default.
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2 * MAX_BYTES)
    opened.bind(str(path))
    opened.setblocking(False)
    return opened


class Witness(threading.Thread):
    """Reports a node's state to the room and executes the room's requests, in a thread with its own event loop."""

    def __init__(self, requests: OpenRequests) -> None:
        super().__init__(name="demo-witness", daemon=True)
        self._requests = requests
        self._socket_directory = Path(os.environ[DIRECTORY_VARIABLE])
        self._tasks: set[asyncio.Task[None]] = set()
        self._notes: dict[int, asyncio.Task[None]] = {}  # the unanswered ones, by number
        self._answers: list[list[Any]] = []
        self._reported: dict[str, Any] = {}
        self._reported_at = 0.0
        self._reported_event = 0.0  # the time of the latest election event that was reported
        self._described = 0  # the entries up to here were described

    def run(self) -> None:
        asyncio.run(self._main())

    async def _main(self) -> None:
        self._socket = open_socket(self._socket_directory / settings.NODE_ID)
        asyncio.get_running_loop().add_reader(self._socket, self._receive)
        while (node := current_node()) is None:
            await asyncio.sleep(INTERVAL)
        self._begin(open_session())
        while True:
            self._report(node)
            await asyncio.sleep(INTERVAL)

    def _receive(self) -> None:
        asked = json.loads(self._socket.recv(MAX_BYTES))
        if "pace" in asked:
            Pace.seconds, Pace.by_steps, Pace.step = asked["pace"]
        for number, name, arguments, timeout in asked.get("pay", ()):
            task = self._begin(self._pay(number, name, arguments, timeout))
            if name == "note":
                self._notes[number] = task
        # Notes queue for a few threads. Those of a scene that has ended would hold up the next scene for a minute.
        for number in asked.get("abandon", ()):
            if number in self._notes:
                self._notes.pop(number).cancel()

    def _begin(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _pay(self, number: int, name: str, arguments: dict[str, Any], timeout: float) -> None:
        """Propose a command of the bank, or add a note, as a view of the site would."""
        from demo_site.bank import commands

        try:
            if name == "note":
                await asyncio.wait_for(asyncio.to_thread(add_note, **arguments), timeout)
            else:
                key = arguments.pop("idempotency_key", None)
                await getattr(commands, name).using(timeout=timeout, idempotency_key=key).apropose(**arguments)
            answer = "done"
        except NotProposed:
            answer = "refused"  # nothing was done, and nothing will be
        except OutcomeUnknown:
            answer = "unknown"
        except commands.NotEnoughMoney:
            answer = "too little money"
        except (RaftlogError, OperationalError, TimeoutError) as error:
            answer = f"{type(error).__name__}: {error}"
        self._notes.pop(number, None)
        self._answers.append([number, answer])

    def _report(self, node: Any) -> None:
        """Report what has changed. If the send fails, the next call retries it."""
        now = clock.monotonic()
        seen = summarize(node) | {"step": Pace.step, "proposing": len(self._tasks)}
        seen["has_waiting_request"] = self._requests.is_waiting()
        changed = {key: value for key, value in seen.items() if self._reported.get(key) != value}
        if self._answers:
            changed["answers"] = self._answers[:200]
        newest = node.history.newest_events(ListElectionEvents(30))
        events = [asdict(event) for event in newest if event.at > self._reported_event]
        if events:
            changed["events"] = events[::-1]
        if seen["role"] != "leader":
            self._described = 0  # another leader may overwrite what this one has added
        elif entries := self._new_entries(node):
            changed["entries"] = entries
        if not changed and now < self._reported_at + SIGN_OF_LIFE:
            return
        try:
            self._socket.sendto(
                json.dumps({"node": settings.NODE_ID, "pid": os.getpid(), **changed}).encode(),
                str(self._socket_directory / ROOM),
            )
        except OSError:
            return
        self._reported, self._reported_at = seen, now
        self._answers = self._answers[200:]
        self._reported_event = max([self._reported_event, *(event["at"] for event in events)])
        self._described = max([self._described, *(entry[0] for entry in changed.get("entries", ()))])

    def _new_entries(self, node: Any) -> list[list[Any]]:
        """Return [index, term, label] for each entry that this leader has added."""
        state = node.service.state
        with state.monitor:
            batch = newest_entries(state.raft.log, self._described)
        items = describe(batch, lambda table, digest: None, ALL_VALUES) if batch else ()
        entries = itertools.groupby(items, lambda item: (item["index"], item["term"]))
        return [[index, term, label_of(list(group), settings.NODE_ID)] for (index, term), group in entries]


def add_note(text: str) -> None:
    """Add a note to the first account.

    Such a simple insert goes straight into a leader's log, whereas a command first waits for the write lock.
    """
    from demo_site.bank.models import Account, Note

    with max_staleness(math.inf):  # a leader that is cut off cannot confirm a read
        account = Account.objects.earliest("pk")
    try:
        Note.objects.create(account=account, text=text)
    finally:
        connection.close()


def newest_entries(log: RaftLog, after: int) -> EntryBatch | None:
    """Return the latest entries after index `after` that are in memory, that is, appended since the node started."""
    first = max(after + 1, log.last_index - TAIL + 1, log.window_first)
    return log.slice(first, log.last_index, MAX_BYTES) if first <= log.last_index else None


async def open_session() -> None:
    """Open this process's session early, so that a note at a partitioned node goes straight into its log."""
    while True:
        try:
            await asyncio.to_thread(current_session().open, 60.0)
            return
        except RaftlogError:
            await asyncio.sleep(INTERVAL)  # there is no leader yet


def summarize(node: Any) -> dict[str, Any]:
    """Return a summary of the node's status, the terms of its latest entries, and its held messages."""
    state = node.service.state
    with state.monitor:
        raft = state.raft
        log = raft.log
        seen = {
            "role": raft.role.value,
            "term": raft.current_term,
            "leader": raft.leader_id,
            "last": log.last_index,
            "stored": log.stable_index,
            "committed": raft.commit_index,
            "applied": raft.last_applied,
            "terms": [
                log.term_at(i) for i in range(max(log.first_index, log.last_index - TAIL + 1), log.last_index + 1)
            ],
        }
    now = clock.monotonic()
    # The clock counts from boot, so it is the same in all processes.
    seen["held"] = [
        [
            each.number,
            each.kind,
            channel.peer_id,
            each.first,
            each.last,
            None if each.due == WAITS else round(each.due, 2),
        ]
        for channel in HeldChannel.channels
        for gate in (channel.questions, channel.answers)
        for each in gate.held
        if each.due == WAITS or each.due > now - 1
    ]
    return seen
