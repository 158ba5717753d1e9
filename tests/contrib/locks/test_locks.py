"""Locks and semaphores on a node of one server: waiting, renewing, losing, forking, guarding."""

import asyncio
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime
from unittest.mock import Mock

import pytest
from asgiref.sync import async_to_sync
from django.core.exceptions import ImproperlyConfigured
from django.db import connection, transaction

import raftlog
from raftlog.commands import propose as proposing
from raftlog.contrib import locks
from raftlog.contrib.locks import acquire as attempt
from raftlog.contrib.locks import api, lock, renew, requirements, semaphore, tables
from raftlog.contrib.locks.commands import complete
from raftlog.contrib.locks.lease import Lease
from raftlog.contrib.locks.models import Claim, NewestToken
from raftlog.contrib.locks.renew import Renewer
from raftlog.exceptions import CommandTimedOut, InsideTransaction, NotProposed
from raftlog.exceptions.commands import CommandCrashed, NotMigrated
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.utils import clock
from raftlog.utils.staleness import local_reads
from tests.contrib.locks.contenders import HELD, WAITING, Contender, count, hold, waiting
from tests.waiting import wait_until


def test_a_lock_is_held_inside_the_block_and_its_token_grows(lock_node):
    tokens = []
    for _ in range(3):
        began = clock.monotonic()
        with lock("x", ttl=5) as lease:
            lease.check()
            assert lease.is_valid
            assert 5 * 0.85 >= lease.remaining >= 5 * 0.85 - (clock.monotonic() - began)
            assert HELD.get(name="x").token == lease.token
            tokens.append(lease.token)
        assert not HELD.exists()
    assert tokens == sorted(set(tokens))


def test_waiters_get_the_lock_in_the_order_of_their_requests(lock_node):
    first = Contender(label="first").enters()
    order, others = [], []
    for number in range(3):
        others.append(Contender(label=str(number)))
        wait_until(lambda number=number: len(waiting()) == number + 1)
    assert waiting() == ["0", "1", "2"]
    first.leaves()
    for other in others:
        other.enters()
        order.append(other.lease.token)
        other.leaves()
    assert order == sorted(order)
    assert not WAITING.exists()


def test_a_release_gives_the_lock_to_a_waiter_without_another_entry(lock_node, monkeypatch):
    """A waiter finds itself among the holders in its host's database."""
    for name in ("QUEUE_TTL", "FRONT_QUEUE_TTL"):
        monkeypatch.setattr(attempt, name, 600.0)  # waiters do not repeat their request during the test
    first = Contender().enters()
    others = [Contender() for _ in range(3)]
    wait_until(lambda: len(waiting()) == 3)
    asked = count(lock_node, "raftlog_locks.acquire")
    for other in others:
        other.may_leave.set()
    first.leaves()
    tokens = []
    for other in others:
        other.leaves()
        tokens.append(other.lease.token)
    assert len(set(tokens)) == 3
    assert count(lock_node, "raftlog_locks.acquire") == asked
    assert not HELD.exists()


def test_a_waiter_that_notices_its_lock_late_renews_it_first():
    """If more than a third of the ttl is over, the lock is renewed before it is used."""
    made = attempt.Attempt(attempt.Wanted("x", ttl=9.0))
    made.answered({"token": 0, "elapsed": 0}, clock.monotonic() - 1.0)
    claims = [Claim(owner=made.owner, ticket=39, token=40, ttl=9_000_000, expires_at=9_000_000, renewed=41)]
    assert made.handed_over(claims).token == 40
    assert 6 < made.handed_over(claims).remaining <= 9 * 0.85 - 1
    made.answered({"token": 0, "elapsed": 0}, clock.monotonic() - 4.0)
    assert made.handed_over(claims) is None
    assert made.should_ask()


def test_a_waiter_proposes_nothing_while_it_waits(lock_node, monkeypatch):
    for name in ("QUEUE_TTL", "FRONT_QUEUE_TTL"):  # no renewal falls due, however slow this machine is
        monkeypatch.setattr(attempt, name, 600.0)
    notes, note_claims = [], attempt.Attempt.note_claims
    monkeypatch.setattr(attempt.Attempt, "note_claims", lambda self, claims: notes.append(note_claims(self, claims)))
    first = Contender(ttl=600).enters()
    second = Contender()
    wait_until(lambda: waiting())
    before = len(lock_node.proposed)
    notes.clear()
    wait_until(lambda: len(notes) >= 10)
    assert len(lock_node.proposed) == before  # it looks at the rows only
    first.leaves()
    second.enters().leaves()


def test_the_error_after_a_wait_names_the_holder(lock_node):
    first = Contender(label="shop-1: nightly").enters()
    with pytest.raises(
        raftlog.exceptions.LockNotAcquired, match=r"'x' could not be acquired within 0.2 s, held by shop-1: nightly"
    ):
        hold(timeout=0.2)
    with pytest.raises(raftlog.exceptions.LockNotAcquired, match="within 0 s"):
        hold(timeout=0)
    wait_until(lambda: not waiting())
    first.leaves()


def test_a_lock_is_renewed_for_as_long_as_the_block_lasts(lock_node):
    with lock("x", ttl=2) as lease:
        clock.sleep(2.2)
        lease.check()
        assert HELD.get().token == lease.token


def test_several_locks_are_renewed_in_one_entry(monkeypatch):
    now = [100.0]
    monkeypatch.setattr(clock, "monotonic", lambda: now[0])
    made = renew.Renewer()
    monkeypatch.setattr(made, "_wake", lambda: None)
    for owner, at in (("a", 100.0), ("b", 102.0), ("c", 105.0)):
        now[0] = at
        made.keep(Lease(name=owner, owner=owner, token=1, ttl=30, sent_at=at, on_lost=None))
    now[0] = 109.9
    assert made._due() == {}
    now[0] = 110.0
    assert set(made._due()) == {"a", "b"}  # what is due soon goes along


def test_a_holder_that_cannot_renew_stops_before_the_lock_expires(lock_node):
    lost = []

    def lose(lease):
        lock_node.unavailable = True
        wait_until(lambda: not lease.is_valid)
        with local_reads():
            assert HELD.filter(token=lease.token).exists()
        wait_until(lambda: lost)
        lock_node.unavailable = False
        clock.sleep(0.3)
        with pytest.raises(raftlog.exceptions.LockLost):  # for good
            lease.check()

    with pytest.raises(
        raftlog.exceptions.LockLost, match=r"'x' \(token \d+\) is no longer held: it was not renewed in time"
    ):
        hold(lose, ttl=1, on_lost=lost.append)
    assert [lease.name for lease in lost] == ["x"]


def take_away(lease):
    assert tables.force_release("x", lease.token) == 1
    wait_until(lambda: not lease.is_valid)


def test_a_lock_that_was_taken_away_is_noticed_at_the_next_renewal(lock_node):
    lost = []
    with pytest.raises(raftlog.exceptions.LockLost, match="had expired or been revoked"):
        hold(take_away, ttl=1, on_lost=lost.append)
    assert len(lost) == 1


def test_an_exception_of_the_block_hides_the_loss_of_the_lock(lock_node):
    def fail(lease):
        take_away(lease)
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        hold(fail, ttl=1)


def test_other_locks_are_renewed_after_a_callback_has_failed(lock_node, caplog):
    with lock("y", ttl=3) as kept:
        with pytest.raises(raftlog.exceptions.LockLost):
            hold(take_away, ttl=1, on_lost=lambda lease: 1 / 0)
        clock.sleep(1.2)
        kept.check()
    assert "on_lost of the lock 'x' failed" in caplog.text


@pytest.mark.slow
def test_a_request_whose_answer_was_lost_gets_the_same_token_again(lock_node, monkeypatch):
    monkeypatch.setattr("raftlog.client.propose.ANSWER_GRACE", 0.0)
    struck = []
    lock_node.lose_answer = lambda payloads: (
        b"raftlog_locks.acquire" in payloads[0] and not struck and not struck.append(1)
    )
    with lock("x", ttl=2, timeout=30) as lease:
        assert struck
        lease.check()
        assert HELD.get().token == lease.token


def test_a_lock_is_renewed_at_once_after_a_slow_answer():
    lease = Lease(name="x", owner="o", token=1, ttl=30, sent_at=clock.monotonic() - 15, on_lost=None)
    kept = renew.Renewer()
    kept._wake = lambda: None
    kept.keep(lease)
    assert kept._due() == {"o": lease}


def test_a_lock_without_a_node_fails_when_its_wait_is_over(lock_node):
    lock_node.unavailable = True
    with pytest.raises(raftlog.exceptions.LockNotAcquired, match=r"within 0\.3 s: the node is not there"):
        hold(timeout=0.3)
    with pytest.raises(NodeUnavailable):
        hold(timeout=0)
    lock_node.unavailable = False
    refusals = ["NoLeader", "Overloaded", ""]
    lock_node.refuse = lambda payloads: refusals.pop(0) if refusals else ""
    with lock("x", timeout=5):
        assert refusals == []


@pytest.mark.parametrize("kind", [CommandCrashed, CommandTimedOut])
def test_a_lock_is_requested_again_after_a_fault_of_the_worker(lock_node, monkeypatch, kind):
    errors, original = [kind("", "the worker has ended")], proposing.propose

    def propose(*arguments, **options):
        if errors:
            raise errors.pop()
        return original(*arguments, **options)

    monkeypatch.setattr(proposing, "propose", propose)
    with lock("x", timeout=30):
        assert (errors, HELD.count()) == ([], 1)


def test_a_renewal_may_wait_for_seconds_but_ends_before_any_lock_expires(monkeypatch):
    renewer, timeouts = Renewer(), []
    monkeypatch.setattr(renewer, "_wake", lambda: None)
    monkeypatch.setattr(renewer, "_propose", lambda command, timeout, ttls: timeouts.append(timeout))
    due, other = Mock(owner="due", ttl=30, remaining=15), Mock(owner="other", ttl=3, remaining=2.5)
    for lease in (due, other):
        renewer.keep(lease)
        renewer._renew({"due": due})
    assert timeouts == [7, 1.5]


def test_an_error_that_waiting_cannot_fix_is_raised_at_once(lock_node):
    lock_node.refuse = lambda payloads: "NotProposed"
    with pytest.raises(NotProposed):
        hold(timeout=5)


def test_a_thread_that_asks_twice_for_a_lock_gets_an_error(lock_node):
    with lock("x"), lock("y"), pytest.raises(raftlog.exceptions.PermanentError, match=r"already holds .* 'x'"):
        hold(timeout=5)


def test_a_lock_inside_a_transaction_is_refused(lock_node):
    with transaction.atomic(), pytest.raises(InsideTransaction):
        hold()
    assert not HELD.exists()


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ({"name": ""}, "use 1 to 200 characters"),
        ({"name": "x" * 201}, "use 1 to 200 characters"),
        ({"name": "x", "ttl": 0.5}, r"ttl of the lock 'x' is 0.5 s; use 1 to 2592000"),
        ({"name": "x", "timeout": -1}, r"use None \(forever\), 0 \(do not wait\)"),
    ],
)
def test_errors_name_the_wrong_argument_its_value_and_the_limit(lock_node, options, says):
    with pytest.raises(ValueError, match=says), lock(**options):
        pass
    with pytest.raises(ValueError, match="limit of the semaphore 'x' is 0"), semaphore("x", limit=0):
        pass


def test_a_semaphore_lets_in_as_many_as_its_limit(lock_node):
    with semaphore("s", 2) as one:
        assert len(tables.claims_of("s")) == 1
        second = api.take(attempt.Wanted("s", limit=2, timeout=1))
        with pytest.raises(raftlog.exceptions.LockNotAcquired):
            api.take(attempt.Wanted("s", limit=2, timeout=0))
        api.release(second)
        assert second.token > one.token


def test_async_blocks_wait_in_the_same_queue(lock_node):
    async def enter(name, log):
        async with lock("x", ttl=30) as lease:
            log.append(name)
            lease.check()
            await asyncio.sleep(0.05)
            with pytest.raises(raftlog.exceptions.PermanentError, match="not reentrant"):
                async with lock("x"):
                    pass
            log.append(name)

    async def main():
        log = []
        await asyncio.gather(*(enter(name, log) for name in "abc"))
        async with semaphore("s", 2):
            pass
        return log

    log = asyncio.run(main())
    assert log[0::2] == log[1::2]
    assert sorted(log) == list("aabbcc")
    assert not HELD.exists()


def test_a_cancelled_wait_leaves_the_queue(lock_node):
    async def wait():
        async with lock("x"):
            pytest.fail("it got the lock")

    async def main():
        async with lock("x"):
            task = asyncio.create_task(wait())
            while not await WAITING.acount():
                await asyncio.sleep(0.01)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task

    asyncio.run(main())
    wait_until(lambda: not waiting())


def test_a_forked_child_does_not_hold_the_locks_of_its_parent(lock_node):
    read_end, write_end = os.pipe()
    with lock("x", ttl=5) as lease:
        pid = os.fork()
        if not pid:
            try:
                lease.check()
            except raftlog.exceptions.LockLost as error:
                os.write(write_end, str(error).encode())
            os.write(write_end, str((len(renew.renewer._kept), len(api._held))).encode())
            os._exit(0)
        os.waitpid(pid, 0)
        lease.check()
        said = os.read(read_end, 1000).decode()
    os.close(read_end)
    os.close(write_end)
    assert f"it belongs to process {os.getpid()}, from which this one was forked" in said
    assert said.endswith("(0, 0)")


def test_a_forked_child_does_not_hang_on_a_mutex_of_its_parent(lock_node):
    with lock("x", ttl=5) as lease:
        with lease._guard:
            pid = os.fork()
            if not pid:
                signal.alarm(10)
                attempt.first_seen("owner", 1)
                os._exit(int(lease.is_valid))
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 0


def test_async_code_in_a_forked_child_releases_no_lock(lock_node):
    leases = []

    async def main():
        async with lock("x", ttl=5) as lease:
            leases.append(lease)
            lease._pid = 0  # as after a fork, which asyncio does not support

    with pytest.raises(raftlog.exceptions.LockLost, match="this one was forked"):
        asyncio.run(main())
    assert HELD.count() == 1
    api.release(leases[0])


def test_a_lease_counts_its_time_from_before_the_request(monkeypatch):
    now = [100.0]
    monkeypatch.setattr(clock, "monotonic", lambda: now[0])
    lease = Lease(name="x", owner="o", token=1, ttl=10, sent_at=98.0, on_lost=None)
    assert lease.remaining == pytest.approx(6.5)
    lease.renewed(99.0)
    assert lease.remaining == pytest.approx(7.5)
    lease.renewed(90.0)  # an older answer comes late
    assert lease.remaining == pytest.approx(7.5)
    now[0] = 107.5
    assert not lease.is_valid
    lease.renewed(107.4)
    assert not lease.is_valid


def test_a_guard_refuses_a_token_that_is_older_than_the_newest(lock_node):
    for token in (5, 5, 7):
        with transaction.atomic():
            locks.guard("stock", token)
    assert NewestToken.objects.get().token == 7
    with pytest.raises(raftlog.exceptions.StaleToken, match="token 6 is older than token 7"), transaction.atomic():
        locks.guard("stock", 6)
    with transaction.atomic():
        locks.guard("other", 1)
    with pytest.raises(raftlog.exceptions.PermanentError, match="called outside a transaction"):
        locks.guard("stock", 8)


def test_a_lease_guards_in_the_transaction_that_changes_the_resource(lock_node):
    def inside(lease):
        with transaction.atomic():
            lease.guard("stock")
        assert NewestToken.objects.get().token == lease.token
        lease.lost("for the test")
        with transaction.atomic(), pytest.raises(raftlog.exceptions.LockLost):
            lease.guard("stock")

    with pytest.raises(raftlog.exceptions.LockLost, match="for the test"):
        hold(inside)


def test_the_list_names_holders_and_waiters(lock_node):
    first, second = Contender(label="one").enters(), Contender(label="two")
    wait_until(lambda: waiting())
    holds, waits = tables.listing()
    assert (holds["name"], holds["state"], holds["who"], holds["token"]) == ("x", "holds", "one", first.lease.token)
    assert (waits["state"], waits["who"]) == ("waits", "two")
    assert 25 < holds["expires_in"] <= 30
    first.leaves()
    second.enters().leaves()
    assert tables.listing() == []


def test_errors_name_the_missing_app_or_migration(lock_node, monkeypatch):
    with connection.schema_editor() as editor:
        editor.delete_model(locks.models.Done)
    requirements._find_tables.cache_clear()
    with pytest.raises(NotMigrated, match=r"run `manage\.py migrate raftlog_locks`"), lock("x"):
        pass
    with connection.schema_editor() as editor:
        editor.create_model(locks.models.Done)
    with lock("x"):
        pass
    monkeypatch.setattr(requirements.apps, "is_installed", lambda name: False)
    with pytest.raises(ImproperlyConfigured, match=r"add 'raftlog.contrib.locks' to INSTALLED_APPS"), lock("x"):
        pass


def test_tasks_that_share_a_semaphore_each_release_their_own_place(lock_node):
    shared = semaphore("x", 2, timeout=30)

    async def main():
        both_inside = asyncio.Barrier(2)

        async def use():
            async with shared as lease:
                await both_inside.wait()
                return lease.token

        return await asyncio.gather(use(), use())

    assert len(set(async_to_sync(main)())) == 2
    assert not Claim.objects.exists()


def test_threads_that_share_a_lock_can_take_it_again(lock_node):
    shared = lock("x", timeout=30)

    def use():
        with closing(connection), shared as lease:
            return lease.token

    with ThreadPoolExecutor(1) as pool:
        with shared as first:
            second = pool.submit(use)
            wait_until(WAITING.exists)
        assert first.token < second.result() < use()


def test_a_block_may_end_in_another_task(lock_node):
    async def main():
        block = lock("x")
        await asyncio.create_task(block.__aenter__())
        await block.__aexit__(None, None, None)

    async_to_sync(main)()
    assert not Claim.objects.exists()


def test_locks_work_without_time_zones(lock_node, settings):
    settings.USE_TZ, settings.TIME_ZONE = False, "Asia/Tokyo"
    with lock("x") as lease:
        complete.propose(name="x", owner=lease.owner, key="once")
        assert datetime.fromisoformat(tables.listing()[0]["since"]).tzinfo is UTC
        second = Contender()
        wait_until(WAITING.exists)
    second.enters().leaves()
    assert second.error is None
