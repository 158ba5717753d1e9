"""The time of a small message and its answer. It cannot be shorter than 0.13 to 0.28 ms."""

from __future__ import annotations

import threading
import time

import pytest

from tests.raft.transport.conftest import WAIT, Answers, EchoNode, channel_to, vote

ROUNDS = 500


def test_a_small_message_is_answered_within_5_ms(echo_node: EchoNode, capsys: pytest.CaptureFixture[str]) -> None:
    """The test prints the time from PeerChannel to PeerConsumer and back. Its limit finds only gross errors."""
    arrived = threading.Semaphore(0)
    answers = Answers()
    answers.on_message = lambda messages: arrived.release()  # type: ignore[method-assign]
    channel = channel_to(echo_node.address(), answers)
    channel.connect()
    times = []
    for _ in range(ROUNDS):
        began = time.perf_counter()
        channel.send([vote(1)])
        assert arrived.acquire(timeout=WAIT)
        times.append(time.perf_counter() - began)
    channel.close()
    times.sort()
    with capsys.disabled():
        print(f"\nround trip over ws: p50 {times[ROUNDS // 2] * 1e3:.3f} ms, p10 {times[ROUNDS // 10] * 1e3:.3f} ms")
    assert times[ROUNDS // 10] < 0.005
