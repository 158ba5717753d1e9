"""A block covers the coroutine that it decorates, and neither a new thread nor a task that outlives it."""

import asyncio
import math
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from pathlib import Path

import pytest

import raftlog
from raftlog.client.actor import current_actor
from raftlog.utils import blocks, staleness

tenant = ContextVar("tenant", default=None)


def state():
    return staleness.allowed(0), current_actor()


def test_concurrent_calls_of_a_decorated_coroutine_function_have_its_actor():
    @raftlog.actor(7)
    async def work():
        await asyncio.sleep(0)
        return current_actor()

    async def main():
        return await asyncio.gather(work(), work())

    assert asyncio.run(main()) == [raftlog.Actor("7")] * 2


@pytest.mark.parametrize("make", [raftlog.actor, raftlog.delay_shutdown, raftlog.linearizable])
def test_a_generator_cannot_be_decorated(make):
    def rows():
        yield

    async def events():
        yield

    for generator in (rows, events):
        with pytest.raises(TypeError, match="cannot decorate the generator"):
            make()(generator)


def test_a_task_is_stale_only_until_the_block_ends():
    async def read():
        return staleness.allowed(0)

    async def main():
        with raftlog.max_staleness(math.inf):
            inside, later = await asyncio.create_task(read()), asyncio.create_task(read())
        return inside, await later

    assert asyncio.run(main()) == (math.inf, 0)


@pytest.mark.skipif(not getattr(sys.flags, "thread_inherit_context", False), reason="threads inherit nothing")
def test_a_new_thread_inherits_only_the_projects_variables():
    with ThreadPoolExecutor(1) as pool, raftlog.max_staleness(math.inf), raftlog.actor(7), tenant.set("shop"):
        assert pool.submit(state).result() == (0, None)
        assert pool.submit(tenant.get).result() == "shop"
        assert asyncio.run(asyncio.to_thread(state)) == state()


def test_each_context_variable_has_the_prefix_by_which_it_is_kept_from_threads():
    sources = [path.read_text() for path in Path(raftlog.__file__).parent.rglob("*.py")]
    names = [name for source in sources for name in re.findall(r'ContextVar\(\s*"?(\w*)', source)]
    assert len(names) > 10
    assert [name for name in names if not name.startswith(blocks.VARIABLE_PREFIX)] == []
