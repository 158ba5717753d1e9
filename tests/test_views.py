"""The probes /raft/healthz and /raft/readyz show details only to this host and to clients with the token."""

import json

import pytest
from django.test import RequestFactory, override_settings

from raftlog import views
from raftlog.exceptions import NodeUnavailable

DISK_FULL = "the disk is full: no room for /srv/shop/raft/log-0000000001.segment"
UNKNOWN_PROBLEM = "OSError: /srv/shop/db.sqlite3: something new"
STRANGER, THIS_HOST = {"REMOTE_ADDR": "10.9.8.7"}, {"REMOTE_ADDR": "127.0.0.1"}


@pytest.fixture
def node(monkeypatch):
    status = {"commit_index": 5, "last_applied": 5, "leader_id": "a", "problems": []}
    monkeypatch.setattr(views, "fetch_status", lambda settings, timeout: status)
    return status


def get(view, **sender):
    response = view(RequestFactory().get("/", **sender))
    return response.status_code, json.loads(response.content)


def test_the_probes_of_a_healthy_node_answer_200(node):
    assert get(views.healthz, **STRANGER) == (200, {"ok": True, "problems": []})
    assert get(views.readyz, **STRANGER)[0] == 200


def test_strangers_see_the_names_of_problems_and_no_paths(node):
    node["problems"] = [DISK_FULL, UNKNOWN_PROBLEM, "no leader is known"]
    assert get(views.healthz, **STRANGER) == (503, {"ok": False, "problems": ["disk_full", "problem", "no leader"]})
    assert get(views.readyz, **STRANGER)[1]["why"] == "disk_full; problem; no leader"
    assert get(views.healthz, **THIS_HOST)[1]["problems"] == node["problems"]
    assert get(views.healthz, **THIS_HOST, HTTP_X_FORWARDED_FOR="10.9.8.7")[1]["problems"][0] == "disk_full"


def test_clients_with_the_token_see_the_text_of_problems(node):
    node["problems"] = [DISK_FULL]
    with override_settings(RAFTLOG={"METRICS_TOKEN": "a token"}):
        assert get(views.healthz, **STRANGER, HTTP_AUTHORIZATION="Bearer a token")[1]["problems"] == [DISK_FULL]
        assert get(views.healthz, **STRANGER, HTTP_AUTHORIZATION="Bearer another")[1]["problems"] == ["disk_full"]


def test_strangers_do_not_see_the_socket_of_a_node_that_does_not_answer(monkeypatch):
    def fails(settings, timeout):
        raise NodeUnavailable("the node at unix:/srv/shop/raft/node.sock cannot be reached")

    monkeypatch.setattr(views, "fetch_status", fails)
    for view, key in ((views.healthz, "problems"), (views.readyz, "why")):
        code, told = get(view, **STRANGER)
        assert (code, "/srv" in str(told), "does not answer" in str(told[key])) == (503, False, True)
        assert "/srv" in str(get(view, **THIS_HOST)[1])
