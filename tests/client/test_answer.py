"""Waiting for an answer in a task."""

import asyncio

import pytest

from raftlog.client.answer import PendingAnswer


@pytest.mark.parametrize("iterations", range(4))
def test_a_task_that_is_cancelled_as_its_answer_arrives_is_cancelled(iterations):

    async def main():
        answer = PendingAnswer()

        async def wait():
            await answer.wait_async(60)
            await asyncio.sleep(1)

        task = asyncio.create_task(wait())
        await asyncio.sleep(0.01)
        answer.set("result")
        for _ in range(iterations):
            await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(main())


def test_a_task_gets_none_after_the_timeout():
    assert asyncio.run(PendingAnswer().wait_async(0.001)) is None
