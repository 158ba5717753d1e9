"""Elections: one process is the winner until it ends or loses the lock, and then another one is."""

import os

import pytest
from asgiref.sync import markcoroutinefunction

import raftlog
from raftlog.contrib.locks import acquire as attempt
from raftlog.contrib.locks import api, singleton, tables
from raftlog.contrib.locks.models import Claim
from tests.waiting import wait_until


@pytest.fixture
def standing(lock_node):
    """A node for elections. This process resigns at the end of the test."""
    yield lock_node
    singleton.resign_all()
    singleton._elections.clear()


def another_wins(name="default"):
    """Take the election's lock, as another process would."""
    return api.take(attempt.Wanted(f"singleton:{name}", ttl=2, timeout=0))


def test_the_first_process_that_calls_wins_and_remains_the_winner(standing):
    ran = []

    @singleton.singleton
    def work(text, *, more=""):
        """Its words."""
        ran.append(text + more)
        return len(ran)

    assert work("a") == 1
    before = len(standing.proposed)
    assert work("b", more="c") == 2
    assert len(standing.proposed) == before  # it asks nobody for as long as it is the winner
    assert ran == ["a", "bc"]
    assert (work.__name__, work.__doc__) == ("work", "Its words.")
    assert Claim.objects.get().name == "singleton:default"
    with pytest.raises(raftlog.exceptions.LockNotAcquired):
        another_wins()


def test_a_function_is_not_run_while_another_process_is_the_winner(standing):
    ran = []
    work = singleton.singleton(name="mails", ttl=2)(lambda: ran.append(1))
    other = another_wins("mails")
    assert work() is None
    assert not singleton.election("mails").is_won
    api.release(other)
    work()
    assert ran == [1]
    assert singleton.election("mails").is_won


def test_without_a_majority_nobody_wins(standing):
    standing.refuse = lambda payloads: "NoLeader"
    assert singleton.election("x").campaign() is None


def test_a_process_that_lost_an_election_can_win_it_again(standing):
    election = singleton.election("x", ttl=2)
    first = election.campaign()
    first.lost("for the test")
    assert not election.is_won
    second = election.campaign()
    assert second.token > first.token
    election.resign()
    assert not Claim.objects.exists()


def test_run_calls_main_again_after_the_lock_was_lost(standing):
    leases = []

    def main(lease):
        leases.append(lease)
        if len(leases) == 1:
            tables.force_release("singleton:x")
            wait_until(lambda: not lease.is_valid)
        lease.check()
        return "done"

    assert singleton.run(main, name="x", ttl=1) == "done"
    assert [lease.name for lease in leases] == ["singleton:x"] * 2
    assert not Claim.objects.exists()
    with pytest.raises(ZeroDivisionError):
        singleton.run(lambda lease: 1 / 0, name="x")


def test_a_forked_child_is_not_the_winner(standing):
    assert singleton.election("x").campaign()
    pid = os.fork()
    if not pid:
        os._exit(int(singleton.election("x").is_won))
    assert os.waitpid(pid, 0)[1] == 0
    assert singleton.election("x").is_won


def test_decorators_refuse_coroutine_functions():
    async def work():
        """Never called."""

    class View:
        """Like Django's asynchronous class-based views, an instance returns a coroutine when it is called."""

        def __init__(self):
            markcoroutinefunction(self)

        def __call__(self):
            return work()

    for function in (work, View()):
        with pytest.raises(TypeError, match=r"is a coroutine function. Decorate a synchronous function"):
            singleton.singleton(function)
        with pytest.raises(TypeError, match="is a coroutine function"):
            raftlog.retry_on_conflict(function)
        with pytest.raises(TypeError, match="is a coroutine function"):
            raftlog.idempotent("key")(function)
