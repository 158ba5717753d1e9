"""The workload `exactly-once` finds each mistake in invented results. Its proxy cuts connections."""

import socket

import pytest

from tests.torture.cutting import CuttingProxy
from tests.torture.exactly_once import judge


def contents(done, counters=(("commands", 1), ("transactions", 1))):
    rows = [(pk, job, number) for pk, (job, number) in enumerate(done, 1)]
    return {"torture_done": rows, "torture_counter": list(counters)}


GOOD = [("c0", 1), ("t0", 1)]
TOLD = {"c0": {"1"}, "t0": {"1"}}


@pytest.mark.parametrize(
    ("done", "told", "words"),
    [
        (GOOD, TOLD, ""),
        ([*GOOD, ("c0", 2)], TOLD, "1 jobs were done more than once: c0"),
        (GOOD[:1], TOLD, "1 jobs were not done: t0"),
        ([*GOOD, ("c1", 2)], TOLD, "the counter of commands says 1, there are 2 rows"),
        (GOOD, TOLD | {"c0": {"1", "2"}}, "of 1 jobs callers were told other numbers: c0"),
        (GOOD, {"c0": {"1"}}, "1 jobs have no answer: t0"),
    ],
)
def test_the_judge_names_each_kind_of_mistake(done, told, words):
    problems = judge(["c0", "t0"], {"a": contents(done)}, told)
    assert any(words in problem for problem in problems) if words else problems == []


def test_the_proxy_carries_bytes_until_it_cuts(socket_directory):
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(socket_directory / "node"))
        server.listen()
        proxy = CuttingProxy(socket_directory / "proxy", socket_directory / "node")
        try:
            with socket.socket(socket.AF_UNIX) as client:
                client.connect(str(socket_directory / "proxy"))
                near, _ = server.accept()
                with near:
                    client.sendall(b"question")
                    assert near.recv(100) == b"question"
                    near.sendall(b"answer")
                    assert client.recv(100) == b"answer"
                    assert proxy.cut() == 1
                    assert client.recv(100) == near.recv(100) == b""
        finally:
            proxy.close()
