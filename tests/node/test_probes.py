"""The probes answer without the project, tell only some clients the details, and survive a check that hangs."""

import asyncio
import json
import queue
import threading

import pytest

from raftlog.node import probes
from raftlog.node.probes import Probes
from raftlog.node.readiness import NotReadyReason
from raftlog.operations.status.probe_paths import HEALTHZ, METRICS, READYZ
from raftlog.operations.status.report import NodeStatus
from raftlog.raft.server.problems import Problem

DISK_FULL = "the disk is full: no room for /srv/shop/raft/log-0000000001.segment"


async def project(scope, receive, send):
    await send({"status": 400})
    await send({"body": b"the project"})


def make(token="", problems=(), not_ready_reasons=list, allowed_delay=float):
    parts = {
        "status": lambda: NodeStatus(problems=problems),
        "not_ready_reasons": not_ready_reasons,
        "not_live_reasons": list,
        "allowed_delay": allowed_delay,
        "metrics": lambda: "metrics",
    }
    return Probes(project, token=token, **parts)


async def request(application, path, client="10.9.8.7", method="GET", **headers):
    sent = []

    async def send(event):
        sent.append(event)

    encoded = [(name.replace("_", "-").encode(), value.encode()) for name, value in headers.items()]
    scope = {"type": "http", "method": method, "path": path, "headers": encoded, "client": client and (client, 1)}
    scope["server"] = ("10.0.0.1", 8000)
    await application(scope, None, send)
    return sent[0]["status"], sent[1]["body"].decode()


def get(*arguments, **keywords):
    return asyncio.run(request(*arguments, **keywords))


def test_the_node_answers_its_own_paths_and_the_project_all_others():
    assert get(make(), HEALTHZ) == get(make(), READYZ) == (200, '{"ok": true, "problems": []}')
    assert get(make(), READYZ, method="HEAD") == (200, "")
    assert get(make(), READYZ, method="POST")[0] == 405
    assert get(make(), "/raft/tours") == (400, "the project")


def test_a_drained_node_is_healthy_but_not_ready():
    application = make(not_ready_reasons=lambda: [NotReadyReason("drained", "this host is drained")])
    assert get(application, HEALTHZ)[0] == 200
    assert get(application, READYZ) == (503, '{"ok": false, "problems": ["drained"]}')


@pytest.mark.parametrize(
    ("token", "sender", "is_trusted"),
    [
        ("", {"client": "127.0.0.1"}, False),  # it may be a proxy
        ("", {"client": "10.0.0.1"}, False),  # the address on which the node listens
        ("", {}, False),
        ("", {"authorization": "Bearer "}, False),
        ("a token", {"authorization": "Bearer a token"}, True),
        ("a token", {"authorization": "Bearer another"}, False),
        ("a token", {"client": "127.0.0.1"}, False),
    ],
)
def test_only_trusted_clients_see_metrics_and_the_text_of_problems(token, sender, is_trusted):
    problems = [DISK_FULL, "OSError: /srv/shop/db.sqlite3: something new", "reworded"]
    application = make(token, list(map(Problem, ["disk_full", "problem", "no_leader"], problems)))
    status, text = get(application, HEALTHZ, **sender)
    expected = {"ok": False, "problems": ["disk_full", "problem", "no_leader"]}
    assert (status, json.loads(text)) == (503, expected | ({"details": problems} if is_trusted else {}))
    assert get(application, METRICS, **sender)[0] == (200 if is_trusted else 403)


def test_probes_share_one_check_that_hangs_and_recover_when_it_ends(monkeypatch):
    may_end, calls = threading.Event(), []

    def hang():
        calls.append(None)
        assert may_end.wait(60)
        return []

    async def main():
        application = make(not_ready_reasons=hang)
        monkeypatch.setattr(probes, "TIMEOUT", 0.01)
        answers = [await request(application, READYZ) for _ in range(5)]
        assert set(answers) == {(503, '{"ok": false, "problems": ["timeout"]}')}
        monkeypatch.setattr(probes, "TIMEOUT", 60)
        may_end.set()
        assert (await request(application, READYZ))[0] == 200

    asyncio.run(main())
    assert len(calls) <= 2


@pytest.mark.parametrize(("previous", "status"), [([], 200), ([NotReadyReason("disk_full", DISK_FULL)], 503)])
def test_a_late_check_repeats_the_previous_answer_only_for_the_allowed_delay(monkeypatch, previous, status):
    results = queue.SimpleQueue()
    delays = iter([60, 0.001])

    async def main():
        application = make(not_ready_reasons=results.get, allowed_delay=lambda: next(delays))
        results.put(previous)
        answer = await request(application, READYZ)
        assert answer[0] == status
        monkeypatch.setattr(probes, "TIMEOUT", 0.01)
        assert await request(application, READYZ) == answer
        assert await request(application, READYZ) == (503, '{"ok": false, "problems": ["timeout"]}')
        monkeypatch.setattr(probes, "TIMEOUT", 60)
        asyncio.get_running_loop().call_soon(results.put, [])
        assert (await request(application, READYZ))[0] == 200

    asyncio.run(main())
