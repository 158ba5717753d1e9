"""`raft dashboard-url` prints a link to the cluster's pages, which need no login, database or installed admin."""

import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from raftlog import conf
from raftlog.admin import cluster, elections, links, members
from raftlog.admin.links import MakePageKey
from raftlog.conf import load_settings
from raftlog.operations.status.report import MemberStatus, NodeStatus
from raftlog.operations.status.summary import StatusAnswer, summarize
from raftlog.raft.server.node_request import answer_locally, handlers_of
from raftlog.raft.transport.connection_failures import failure_of
from raftlog.utils import clock

MEMBERS = {name: f"ws://{name}:8000" for name in "ab"}


def node(name, **options):
    """The pages that the node serves to visitors with a link. They never read the database."""
    raw = {"CLUSTER": "shop", "NODE_ID": name, "MEMBERS": MEMBERS, "SECRET_KEYS": ["k" * 32]} | options
    return links.LinkedPages(conf.load_settings(raw))


def get(pages, path="/raft/page/", *, cookie="", method="GET"):
    path, _, query = path.partition("?")
    headers = [(b"cookie", cookie.encode())] if cookie else []
    sent = []

    async def send(message):
        sent.append(message)

    scope = {"type": "http", "method": method, "path": path, "query_string": query.encode(), "headers": headers}
    asyncio.run(pages.beside(None)(scope, None, send))
    given = {name.decode(): value.decode() for name, value in sent[0]["headers"]}
    return SimpleNamespace(status=sent[0]["status"], headers=given, text=sent[1]["body"].decode())


def opened(pages, key):
    """The cookie that a browser gets for a key."""
    answer = get(pages, f"/raft/page/?key={key}")
    assert (answer.status, answer.headers["location"]) == (303, "./")
    return answer.headers["set-cookie"]


@pytest.fixture(autouse=True)
def _report(monkeypatch):
    answer = StatusAnswer(None, failure_of(ConnectionRefusedError("Connection refused")))
    known = NodeStatus(members={name: MemberStatus(address=address, voter=True) for name, address in MEMBERS.items()})
    report = replace(
        summarize({"a": answer, "b": answer}, "a", known, load_settings({"NODE_ID": "a", "MEMBERS": MEMBERS})),
        health="No voter is up.",
    )
    for module in (links, cluster, members, elections):
        monkeypatch.setattr(module, "report_of_cluster", lambda settings=None: report)


@pytest.fixture
def pages():
    return node("a")


def make(pages):
    return pages.make_key(MakePageKey())


def test_a_link_opens_once_and_the_browser_sees_the_pages_from_then_on(pages):
    key = make(pages)
    cookie = opened(pages, key)
    assert get(pages, f"/raft/page/?key={key}").status == 403
    attributes = {each.strip() for each in cookie.split(";")[1:]}
    assert {"HttpOnly", "SameSite=Lax", "Max-Age=3600"} <= attributes
    for path, shown in [("", "No voter is up."), ("members/", "ws://b:8000"), ("elections/", "has no leader")]:
        answer = get(pages, f"/raft/page/{path}", cookie=cookie.split(";")[0])
        assert answer.status == 200
        assert shown in answer.text
        assert "<form" not in answer.text
        assert "<button" not in answer.text
        assert answer.headers["cache-control"] == "no-store"
        assert answer.headers["referrer-policy"] == "no-referrer"
        assert answer.headers["content-security-policy"].startswith("default-src 'none'; style-src 'self';")


@pytest.mark.parametrize("cookie", ["", "raftlog_page=", "raftlog_page=x:1:y", "other=1"])
def test_a_visitor_without_a_link_or_cookie_sees_nothing(pages, cookie):
    make(pages)
    for path in ("", "members/", "?key=", "?key=a.x", "?key=c.x", "?key=%00"):
        answer = get(pages, f"/raft/page/{path}", cookie=cookie)
        assert answer.status == 403
        assert "manage.py raft dashboard-url" in answer.text
        assert "ws://" not in answer.text


def test_a_cookie_counts_on_every_node_of_the_cluster_and_nowhere_else(pages):
    cookie = opened(pages, make(pages)).split(";")[0]
    assert get(node("b"), cookie=cookie).status == 200
    assert get(node("b", SECRET_KEYS=["n" * 32, "k" * 32]), cookie=cookie).status == 200  # while keys are exchanged
    assert get(node("b", SECRET_KEYS=["n" * 32]), cookie=cookie).status == 403
    assert get(node("b", CLUSTER="other"), cookie=cookie).status == 403


def test_links_and_cookies_expire(pages, monkeypatch):
    key, cookie = make(pages), opened(pages, make(pages)).split(";")[0]
    now = clock.monotonic()
    monkeypatch.setattr(clock, "monotonic", lambda: now + links.KEY_LIFE + 1)
    assert get(pages, f"/raft/page/?key={key}").status == 403
    monkeypatch.setattr(links, "COOKIE_LIFE", -1)
    assert get(pages, cookie=cookie).status == 403


def test_a_link_that_reaches_another_node_opens_once_too(pages, monkeypatch):
    key, other = make(pages), node("b")

    def send(settings, request, *, target, timeout):
        assert target == "ws://a:8000"
        return answer_locally(handlers_of(pages), request)

    monkeypatch.setattr(links, "send", send)
    opened(other, key)
    assert get(other, f"/raft/page/?key={key}").status == 403
    assert get(pages, f"/raft/page/?key={key}").status == 403


def test_of_many_links_that_nobody_opens_the_oldest_is_void(pages):
    keys = [make(pages) for _ in range(links.MAX_KEYS + 1)]
    assert get(pages, f"/raft/page/?key={keys[0]}").status == 403
    opened(pages, keys[1])


def test_only_the_files_of_the_pages_are_served(pages):
    for name in links.FILES:
        answer = get(pages, f"/raft/page/{name}")
        assert answer.status == 200
        assert answer.text
    assert get(pages, "/raft/page/../conf.py").status == 403
    assert get(pages, method="POST").status == 405
    cookie = opened(pages, make(pages)).split(";")[0]
    assert get(pages, "/raft/page/log/", cookie=cookie).status == 404


def test_the_pages_leave_all_other_paths_to_the_site(pages, settings):
    served = []

    async def site(scope, receive, send):
        served.append(scope["path"])

    for path in ("/", "/raft/pages/", "/raft/live/"):
        asyncio.run(pages.beside(site)({"type": "http", "path": path}, None, None))
    assert served == ["/", "/raft/pages/", "/raft/live/"]
    settings.FORCE_SCRIPT_NAME = "/office"
    assert get(pages, "/office/raft/page/").status == 403
