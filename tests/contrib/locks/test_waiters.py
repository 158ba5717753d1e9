"""Many waiters of one process: their order, their cost, and what happens if their poller is held up."""

import asyncio

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.db import connection
from django.test.utils import CaptureQueriesContext

from raftlog.contrib.locks import acquire, api, commands, lock, semaphore, waiters
from raftlog.contrib.locks.models import Claim
from raftlog.contrib.locks.steps import Blocking, at_once
from raftlog.exceptions import CommandNotSupported
from tests.contrib.locks.contenders import WAITING, Contender, count, waiting
from tests.waiting import wait_until


def use_queue_ttl(monkeypatch, seconds):
    for module in (acquire, api):
        monkeypatch.setattr(module, "QUEUE_TTL", seconds)
    monkeypatch.setattr(acquire, "FRONT_QUEUE_TTL", seconds)
    monkeypatch.setattr(waiters, "RENEWAL_INTERVAL", seconds / 3)


def queue_up(number):
    contenders = []
    for place in range(number):
        contenders.append(Contender(label=str(place)))
        wait_until(lambda: len(waiting()) == len(contenders))
    return contenders


def take_turns(contenders):
    for contender in contenders:
        contender.enters().leaves()


@pytest.mark.parametrize("limit", [1, 5])
def test_a_waiter_needs_a_few_statements_and_rows_however_many_wait(lock_node, monkeypatch, limit):
    """The poller's pauses end only when the holders have changed, so the machine's speed does not matter."""
    use_queue_ttl(monkeypatch, 600.0)
    tasks, order, rows = 60, [], []
    claims_of = api.claims_of
    monkeypatch.setattr(api, "claims_of", lambda *arguments: rows.append(claims_of(*arguments)) or rows[-1])

    async def main():
        released, gate = asyncio.Semaphore(0), asyncio.Event()
        monkeypatch.setattr(api.EventLoop, "sleep", lambda self, seconds: released.acquire())

        async def take_turn(number):
            async with semaphore("api", limit=limit, ttl=600, label=str(number)) as lease:
                await gate.wait()
                order.append((lease.token, str(number)))
            released.release()

        running = [asyncio.create_task(take_turn(number)) for number in range(tasks)]
        await asyncio.to_thread(wait_until, lambda: len(claims_of("api")) == tasks)
        queue = await sync_to_async(claims_of)("api")
        gate.set()
        await asyncio.gather(*running)
        return [claim.label for claim in queue]

    requests = count(lock_node, "raftlog_locks.acquire")
    with CaptureQueriesContext(connection) as statements:
        queue = async_to_sync(main)()
    assert [label for _, label in sorted(order)] == queue
    assert count(lock_node, "raftlog_locks.acquire") == requests + tasks
    assert tasks <= len(rows) <= 3 * tasks
    assert len(statements) <= 4 * tasks
    assert max(map(len, rows)) <= 2 * limit + acquire.FRONT


def test_a_burst_of_waiters_leaves_room_for_renewals_and_keeps_its_order(lock_node, monkeypatch):
    use_queue_ttl(monkeypatch, 600.0)
    monkeypatch.setattr(waiters, "JOINING", 4)
    ask, asking, most, order = api._ask, set(), [], []

    async def counted(steps, attempt, local):
        asking.add(attempt)
        most.append(len(asking))
        try:
            return await ask(steps, attempt, local)
        finally:
            asking.remove(attempt)

    async def take_turn(number):
        async with semaphore("api", limit=1, ttl=600):
            order.append(number)

    async def main():
        await asyncio.gather(*map(take_turn, range(30)))

    monkeypatch.setattr(api, "_ask", counted)
    async_to_sync(main)()
    assert order == list(range(30))
    assert max(most) <= 4 + 1  # and a waiter that finds the lock free


@pytest.mark.parametrize("timeout", [0, 0.1, None])
def test_a_waiter_that_is_held_up_before_it_joins_does_not_stop_later_ones(lock_node, monkeypatch, timeout):
    monkeypatch.setattr(waiters, "JOINING", 1)
    monkeypatch.setattr(waiters, "QUEUE_TTL", 0.1 if timeout is None else 600.0)
    stuck = acquire.Attempt(acquire.Wanted("x"))
    with waiters.waiting(stuck) as local, local.joining():
        Contender(timeout=timeout).enters().leaves()


@pytest.mark.slow
def test_one_call_renews_the_places_of_all_waiters(lock_node, monkeypatch):
    use_queue_ttl(monkeypatch, 1.5)
    holder = Contender().enters()
    others = queue_up(6)
    tickets = list(WAITING.order_by("ticket").values_list("ticket", flat=True))
    requests, renewals = (count(lock_node, f"raftlog_locks.{name}") for name in ("acquire", "renew_places"))
    wait_until(lambda: count(lock_node, "raftlog_locks.renew_places") >= renewals + 5)
    assert list(WAITING.order_by("ticket").values_list("ticket", flat=True)) == tickets
    assert count(lock_node, "raftlog_locks.acquire") - requests < 2 * len(others)  # the poller's own
    take_turns([holder, *others])


@pytest.mark.slow
def test_waiters_keep_their_places_under_a_leader_that_cannot_renew_them_together(lock_node, monkeypatch):
    propose, refused = Blocking.propose, []

    def without_renew_places(self, command, **arguments):
        if arguments.keys() == {"owners", "queue_ttl"}:
            refused.append(command)
            raise CommandNotSupported("the leader has an earlier release")
        return propose(self, command, **arguments)

    use_queue_ttl(monkeypatch, 2.1)
    monkeypatch.setattr(Blocking, "propose", without_renew_places)
    holder = Contender().enters()
    others = queue_up(3)
    wait_until(lambda: len(refused) >= 4)
    assert waiting() == ["0", "1", "2"]
    take_turns([holder, *others])


@pytest.mark.slow
def test_another_waiter_takes_over_from_a_poller_that_is_held_up(lock_node, monkeypatch):
    use_queue_ttl(monkeypatch, 1.0)
    with waiters.waiting(acquire.Attempt(acquire.Wanted("x"))) as local:  # it never polls
        holder = Contender().enters()
        [other] = queue_up(1)
        take_turns([holder, other])
        assert local.places_to_renew() == []


@pytest.mark.slow
def test_a_thread_does_not_keep_the_places_of_tasks_whose_event_loop_is_blocked(lock_node, monkeypatch):
    use_queue_ttl(monkeypatch, 1.0)
    holder = Contender().enters()

    async def take_turn():
        async with lock("x", ttl=1):
            pass

    async def main():
        tasks = [asyncio.create_task(take_turn()) for _ in range(15)]
        await asyncio.to_thread(wait_until, lambda: len(waiting()) == len(tasks))
        last = Contender(label="last", timeout=10)
        await asyncio.to_thread(wait_until, lambda: "last" in waiting())
        renewals = count(lock_node, "raftlog_locks.renew_places")
        await asyncio.to_thread(wait_until, lambda: count(lock_node, "raftlog_locks.renew_places") >= renewals + 2)
        holder.leaves()  # this and the next line block the loop
        last.leaves()
        await asyncio.gather(*tasks)
        return last

    assert async_to_sync(main)().error is None


def test_a_long_sleep_does_not_pile_up_callbacks_on_one_wake_up():
    """Each wait of a task leaves a callback on its answer."""
    poller, sleeper, awaited = acquire.Attempt(acquire.Wanted("x")), acquire.Attempt(acquire.Wanted("x")), []
    sleeper.answered({"token": 0, "elapsed": 0}, 0.0)

    class Impatient(Blocking):
        async def wait(self, answer, seconds):
            awaited.append(answer)
            return len(awaited) == 3

    with waiters.waiting(poller), waiters.waiting(sleeper) as local:
        at_once(api._sleep_unless_poller(Impatient(), sleeper, local))
    assert len(set(awaited)) == 3


def test_a_waiter_sees_a_handover_among_more_holders_than_its_own_limit(lock_node, monkeypatch):
    use_queue_ttl(monkeypatch, 600.0)
    for number in range(8):
        commands.acquire.propose(name="x", owner=str(number), ttl=10**9, limit=8)
    [waiter] = queue_up(1)
    commands.release.propose(owners=["0"])
    assert waiter.entered.wait(10)
    waiter.leaves()


def test_waiters_with_different_limits_do_not_share_a_poller():
    """The rows that decide for a small limit do not show whether a larger one has room."""
    small, large = (acquire.Attempt(acquire.Wanted("x", limit=limit)) for limit in (1, 50))
    with waiters.waiting(small), waiters.waiting(large) as local:
        assert local.is_poller(large)


def test_a_sleeping_waiter_gives_up_in_time_and_the_others_keep_waiting(lock_node):
    holder = Contender(label="holder").enters()
    others = queue_up(2)
    impatient = Contender(timeout=0.1)
    impatient.join(60)
    assert "held by holder" in str(impatient.error)
    wait_until(lambda: waiting() == ["0", "1"])
    take_turns([holder, *others])
    assert not waiters._by_lock


def test_a_lease_is_never_derived_from_rows_that_were_read_before_the_last_request(lock_node, monkeypatch):
    """The rows show a token, which expires before the waiter's next request. That request only gets a new place."""
    answered, expired = acquire.Attempt.answered, []

    def after_expiry(self, answer, sent_at):
        if not answer["token"] and not expired:
            expired.append(Claim(owner=self.owner, ticket=1, token=1, ttl=10**9, expires_at=0, renewed=1))
            self.note_claims(expired)
        return answered(self, answer, sent_at)

    monkeypatch.setattr(acquire.Attempt, "answered", after_expiry)
    holder = Contender().enters()
    others = queue_up(2)
    wait_until(lambda: expired)  # a waiter's row is visible before its answer arrives
    take_turns([holder, *others])
    assert holder.lease.token < others[0].lease.token < others[1].lease.token
