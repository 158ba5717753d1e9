"""The measured work. It uses only interfaces that the last release has too, so that it also runs there.

Each function runs in a new process, and returns the CPU seconds for one unit of its work and how many units finished.
"""

import asyncio
import io
import json
import os
import time
from collections.abc import Mapping
from contextlib import suppress
from datetime import timedelta
from typing import Any, Final

from django.core.management import call_command
from django.db import connection, transaction

from benchmarks.growth.commands import give_lines, make_accounts, make_lines, make_links, open_accounts, take_lines
from benchmarks.growth.models import Order
from benchmarks.growth.tasks import remind, wait_for_programs
from benchmarks.processes import family_cpu_seconds
from raftlog import history
from raftlog.contrib.feed.consumers import ChangesConsumer
from raftlog.contrib.locks import semaphore as shared_semaphore
from raftlog.contrib.tasks.time_limit import TaskTimedOut
from raftlog.testing.inline import Inline

HOLDERS: Final = 5
HOLD_SECONDS: Final = 0.05
ROWS_PER_WRITE: Final = 500
REPEATS: Final = 3
BULK_SIZES: Final = 20


async def semaphore(tasks: int, time_limit: float) -> tuple[float, int]:
    async def hold() -> None:
        async with shared_semaphore("api", limit=HOLDERS, ttl=600):
            await asyncio.sleep(HOLD_SECONDS)

    await _start_node()
    await hold()
    before = family_cpu_seconds(os.getpid())
    done, _ = await asyncio.wait([asyncio.create_task(hold()) for _ in range(tasks)], timeout=time_limit)
    seconds = family_cpu_seconds(os.getpid()) - before
    for task in done:
        task.result()
    return seconds / max(len(done), 1), len(done)


class PublicChanges(ChangesConsumer):
    subscribe_timeout = 600

    def can_subscribe(self, scope: Mapping[str, Any], model: Any) -> bool:
        return True


async def feed(browsers: int) -> tuple[float, int]:
    """Return the CPU time of sending one write to all browsers, and the number of writes that were measured.

    The browsers are ASGI connections within this process, so a web server's work is not included.
    """
    received: asyncio.Queue[str] = asyncio.Queue()

    async def send(event: dict[str, Any]) -> None:
        if event["type"] == "websocket.send":
            received.put_nowait(event["text"])

    async def browse() -> None:
        events: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
        events.put_nowait({"type": "websocket.connect"})
        events.put_nowait({"type": "websocket.receive", "text": json.dumps({"subscribe": ["growth.order"]})})
        await PublicChanges.as_asgi()({"type": "websocket", "path": "/"}, events.get, send)

    async def receive_in_all() -> dict[str, Any]:
        texts = [await received.get() for _ in range(browsers)]
        return json.loads(texts[-1])

    await _start_node()
    connections = [asyncio.create_task(browse()) for _ in range(browsers)]
    await receive_in_all()
    await Order.objects.acreate()  # once this has arrived, no browser is still catching up
    await receive_in_all()
    before = time.thread_time()
    for _ in range(REPEATS):
        await Order.objects.abulk_create(Order() for _ in range(ROWS_PER_WRITE))
        assert len((await receive_in_all())["rows"]) == ROWS_PER_WRITE
    seconds = time.thread_time() - before
    assert not any(each.done() for each in connections)
    return seconds / REPEATS, REPEATS


def dataclasses(count: int) -> tuple[float, int]:
    _create_test_database()
    lines = make_lines(count)
    take_lines.propose(give_lines.propose(1))
    before = time.process_time()
    for _ in range(REPEATS):
        assert take_lines.propose(lines) == len(give_lines.propose(count))
    calls = 2 * REPEATS
    return (time.process_time() - before) / calls, calls


def bulk_sizes(rows: int) -> tuple[float, int]:
    _create_test_database()
    batches = [[Order() for _ in range(size)] for size in range(rows, rows + BULK_SIZES)]
    with transaction.atomic():
        Order.objects.create()
        before = time.process_time()
        for batch in batches:
            Order.objects.bulk_create(batch)
        seconds = time.process_time() - before
        transaction.set_rollback(True)
    return seconds / BULK_SIZES, BULK_SIZES


def passwords(count: int) -> tuple[float, int]:
    _create_test_database()
    accounts = make_accounts(count)
    open_accounts.propose([], "[]")
    before = time.process_time()
    for _ in range(REPEATS):
        open_accounts.propose(accounts, json.dumps(accounts))
    return (time.process_time() - before) / REPEATS, REPEATS


def read_history(count: int) -> tuple[float, int]:
    _fill_log(count)
    before = time.process_time()
    calls = list(history(commands=[make_links]))
    seconds = time.process_time() - before
    assert len(calls[-1].result) == count
    return seconds, 1


def show_log(count: int) -> tuple[float, int]:
    _fill_log(count)
    call_command("raft", "log", "--limit", "1", "--no-arguments", stdout=io.StringIO())  # this imports the code
    before = time.process_time()
    call_command("raft", "log", "--command", "make_links", stdout=(shown := io.StringIO()))
    seconds = time.process_time() - before
    assert "make_links" in shown.getvalue()
    return seconds, 1


def travel(tasks: int) -> tuple[float, int]:
    _create_test_database()
    with Inline() as inline:
        for number in range(tasks):
            remind.using(run_after=inline.now + timedelta(seconds=number + 1)).enqueue()
        before = time.process_time()
        inline.travel(tasks)
        inline.run_tasks()  # release 0.3.0 runs none in travel()
        return (time.process_time() - before) / tasks, tasks


def programs(count: int) -> tuple[float, int]:
    before = time.process_time()
    with suppress(TaskTimedOut):
        wait_for_programs.call(count)
    return time.process_time() - before, 1


def _create_test_database() -> None:
    connection.creation.create_test_db(verbosity=0, autoclobber=True, serialize=False)


def _fill_log(count: int) -> None:
    """Start the node, and log a call whose result has `count` tokens."""
    call_command("migrate", run_syncdb=True, verbosity=0)
    make_links.propose(count)


async def _start_node() -> None:
    await asyncio.to_thread(call_command, "migrate", run_syncdb=True, verbosity=0)
