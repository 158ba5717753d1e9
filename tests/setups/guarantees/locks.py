"""A lock has one holder, and a semaphore no more than its limit."""

import io
import time

import pytest
from django.core.management import call_command
from django.db import transaction

import raftlog
from raftlog.contrib.locks import guard, lock, semaphore, singleton
from tests.setups.callers import REPLICATED, holding, in_threads


def is_free(lock):
    try:
        in_threads(1, lambda: holding(lock))
    except raftlog.exceptions.LockNotAcquired:
        return False
    return True


def test_a_lock_is_refused_until_it_is_released(key):
    assert not holding(lock(key, ttl=30), lambda lease: is_free(lock(key, ttl=30, timeout=0)))
    assert is_free(lock(key, ttl=30, timeout=10))


def test_waiters_hold_the_lock_in_turn_with_increasing_tokens(key):
    tokens = []

    def work(lease):
        tokens.append(lease.token)
        time.sleep(0.05)
        tokens.append(lease.token)

    in_threads(4, lambda: holding(lock(key, ttl=30, timeout=25), work))
    assert tokens == sorted(tokens)
    assert len(set(tokens)) == 4


def test_a_shared_semaphore_keeps_its_limit_and_loses_no_place(key):
    two_places = semaphore(key, limit=2, ttl=60, timeout=0)

    def take_second_place(lease):
        return in_threads(1, lambda: holding(two_places, lambda lease: is_free(two_places)))

    for _ in range(2):
        assert holding(two_places, take_second_place) == [False]


def test_an_earlier_token_is_refused(key):
    first, second = (holding(lock(key, ttl=30)).token for _ in range(2))
    for token in (first, first, second):
        with transaction.atomic(using=REPLICATED):
            guard(key, token)
    with pytest.raises(raftlog.exceptions.StaleToken), transaction.atomic(using=REPLICATED):
        guard(key, first)


def test_an_election_has_one_winner(key):
    rival = singleton.Election(key, ttl=30)
    assert singleton.singleton(name=key)(lambda: "ran")() == "ran"
    assert rival.campaign() is None
    singleton.election(key).resign()
    assert rival.campaign()
    rival.resign()


def test_the_command_line_lists_the_holder(key):
    def listing(lease=None):
        call_command("raft", "locks", stdout=(output := io.StringIO()))
        return output.getvalue()

    assert key in holding(lock(key, ttl=30), listing)
    assert key not in listing()
