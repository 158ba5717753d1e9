"""A page follows the cluster over a WebSocket. Only permitted users get one, and it ends with their rights."""

import asyncio

import pytest
from channels.layers import InMemoryChannelLayer
from django.contrib.auth import BACKEND_SESSION_KEY, SESSION_KEY
from django.contrib.auth.models import AnonymousUser
from django.contrib.sessions.backends.cache import SessionStore

from tests.operations.status.reports import ADDRESSES


class Backend:
    def get_user(self, user_id):
        return Staff()


class Staff:
    is_authenticated = is_active = is_staff = True

    def has_perm(self, name):
        return True


@pytest.fixture
def live(settings, monkeypatch, tmp_path, django_db_blocker):
    settings.INSTALLED_APPS = [
        *settings.INSTALLED_APPS,
        "django.contrib.sessions",
        "django.contrib.messages",
        "django.contrib.admin",
    ]
    settings.RAFTLOG = {"DATA_DIR": str(tmp_path), "NODE_ID": "a", "MEMBERS": ADDRESSES}
    from raftlog.admin import live

    channels = InMemoryChannelLayer()
    monkeypatch.setattr(live, "layer", lambda: channels)
    monkeypatch.setattr(live, "CHECK_INTERVAL", 0.05)
    monkeypatch.setattr(live, "ask", lambda *args, **kwargs: [])
    monkeypatch.setattr(live, "fragment", lambda page, report, rights: f"<p>{page}</p>")
    live.channels = channels
    # Channels closes old connections in the thread that reads the rights. An earlier test may have left one open.
    with django_db_blocker.unblock():
        yield live


class Page:
    """A browser's side of the socket."""

    def __init__(self, live):
        self.to = asyncio.Queue()  # messages of the browser, which the test adds
        self.sent = []  # messages of the server
        for message in ({"type": "websocket.connect"}, {"type": "websocket.receive", "text": '{"page": "cluster"}'}):
            self.to.put_nowait(message)

        async def send(message):
            self.sent.append(message)

        self.task = asyncio.ensure_future(live.LiveConsumer()({"user": Staff()}, self.to.get, send))

    @property
    def closed(self):
        return [message.get("code") for message in self.sent if message["type"] == "websocket.close"]


async def members_of(channels, page):
    while not any(channels.groups.values()):
        assert not page.task.done(), page.task.exception() or page.sent
        await asyncio.sleep(0.01)
    return [name for group in channels.groups.values() for name in group]


def test_a_page_is_closed_when_its_user_loses_the_permission(live, monkeypatch):
    user = Staff()

    async def rights_now(scope):
        return live.rights_of(user)

    monkeypatch.setattr(live, "rights_now", rights_now)

    async def main():
        nonlocal user
        page = Page(live)
        await members_of(live.channels, page)
        await asyncio.sleep(0.2)
        assert not page.closed
        user = AnonymousUser()
        await asyncio.wait_for(page.task, 5)
        assert page.closed == [live.REFUSED]

    asyncio.run(main())


def test_a_single_member_without_a_node_is_sent_no_error(live, settings, monkeypatch, tmp_path):
    def ask(*args, **kwargs):
        raise OSError("no node")

    settings.RAFTLOG = {"DATA_DIR": str(tmp_path)}
    monkeypatch.setattr(live, "ask", ask)
    monkeypatch.setattr(live, "SILENCE", 0.05)
    monkeypatch.setattr(live, "CHECK_INTERVAL", 60)

    async def main():
        page = Page(live)
        await asyncio.sleep(0.5)
        page.to.put_nowait({"type": "websocket.disconnect"})
        await asyncio.wait_for(page.task, 5)
        assert page.sent == [{"type": "websocket.accept"}]

    asyncio.run(main())


def test_a_page_whose_rights_cannot_be_asked_is_closed(live, monkeypatch):
    async def rights_now(scope):
        raise OSError("no database")

    monkeypatch.setattr(live, "rights_now", rights_now)

    async def main():
        page = Page(live)
        await asyncio.wait_for(page.task, 5)
        assert page.closed == [live.REFUSED]

    asyncio.run(main())


def test_a_page_that_is_left_leaves_no_channel_behind(live, monkeypatch):
    async def rights_now(scope):
        return {"view_cluster"}

    monkeypatch.setattr(live, "rights_now", rights_now)

    async def main():
        page = Page(live)
        assert len(await members_of(live.channels, page)) == 1
        page.to.put_nowait({"type": "websocket.disconnect"})
        await asyncio.wait_for(page.task, 5)
        assert not any(live.channels.groups.values())
        assert not page.closed

    asyncio.run(main())


def test_a_page_whose_group_has_expired_joins_it_again(live, monkeypatch):
    async def rights_now(scope):
        return {"view_cluster"}

    monkeypatch.setattr(live, "rights_now", rights_now)
    monkeypatch.setattr(live, "SILENCE", 0.05)

    async def main():
        page = Page(live)
        first = await members_of(live.channels, page)
        live.channels.groups.clear()  # a channel layer forgets its groups after a day
        again = await asyncio.wait_for(members_of(live.channels, page), 5)
        assert again
        assert again != first
        page.to.put_nowait({"type": "websocket.disconnect"})
        await asyncio.wait_for(page.task, 5)

    asyncio.run(main())


@pytest.mark.parametrize(
    ("forced", "scope"),
    [
        (None, {"path": "/raft/live/"}),
        ("/office", {"path": "/raft/live/"}),  # the proxy removes the prefix
        ("/office", {"path": "/office/raft/live/"}),  # the proxy keeps the prefix
        (None, {"path": "/office/raft/live/", "root_path": "/office"}),
    ],
)
def test_the_socket_is_found_under_a_path_prefix(live, settings, monkeypatch, forced, scope):
    settings.FORCE_SCRIPT_NAME = forced
    served = []

    def application(who):
        async def serve(scope, receive, send):
            served.append(who)

        return serve

    monkeypatch.setattr(live, "live_application", lambda: application("live"))
    asyncio.run(live.with_live(application("site"))({"type": "websocket"} | scope, None, None))
    asyncio.run(live.with_live(application("site"))({"type": "websocket", "path": "/elsewhere/raft/live/"}, None, None))
    assert served == ["live", "site"]


def test_the_session_is_read_again(live, settings):
    settings.SESSION_ENGINE = "django.contrib.sessions.backends.cache"
    settings.CACHES = {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}
    settings.AUTHENTICATION_BACKENDS = [f"{__name__}.Backend"]
    session = SessionStore()
    session[SESSION_KEY], session[BACKEND_SESSION_KEY] = "1", f"{__name__}.Backend"
    session.save()
    scope = {"session": session}
    assert "view_cluster" in asyncio.run(live.rights_now(scope))
    SessionStore(session.session_key).delete()  # the user has logged out in another tab
    assert asyncio.run(live.rights_now(scope)) == set()
