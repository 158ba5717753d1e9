"""A page follows the cluster over a WebSocket. It needs a ticket from the page's view, and ends with the last one."""

import asyncio
import time

import pytest
import time_machine
from channels.layers import InMemoryChannelLayer

from raftlog.admin import tickets
from tests.operations.status.reports import ADDRESSES


@pytest.fixture
def live(settings, monkeypatch, tmp_path):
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
    monkeypatch.setattr(live, "send", lambda *args, **kwargs: [])
    monkeypatch.setattr(live, "fragment", lambda page, report, rights: f"<p>{page}</p>")
    live.channels = channels
    return live


def ticket():
    return tickets.sign(tickets.Ticket("cluster", {"view_cluster"}))


class Page:
    """A browser's side of the socket."""

    def __init__(self, live, text=None):
        self.to = asyncio.Queue()  # messages of the browser, which the test adds
        self.sent = []  # messages of the server
        self.to.put_nowait({"type": "websocket.connect"})
        self.say(ticket() if text is None else text)

        async def send(message):
            self.sent.append(message)

        self.task = asyncio.ensure_future(live.LiveConsumer()({}, self.to.get, send))

    def say(self, text):
        self.to.put_nowait({"type": "websocket.receive", "text": text})

    @property
    def closed(self):
        return [message.get("code") for message in self.sent if message["type"] == "websocket.close"]


async def members_of(channels, page):
    while not any(channels.groups.values()):
        assert not page.task.done(), page.task.exception() or page.sent
        await asyncio.sleep(0.01)
    return [name for group in channels.groups.values() for name in group]


def test_a_page_is_closed_when_its_tickets_stop(live, monkeypatch):
    monkeypatch.setattr(tickets, "verify", lambda text: tickets.Ticket("cluster", set()))  # it counts whole seconds
    monkeypatch.setattr(tickets, "LIFETIME", 0.5)

    async def main():
        page = Page(live)
        await members_of(live.channels, page)
        for _ in range(15):
            await asyncio.sleep(0.05)
            page.say(ticket())
        assert not page.closed
        await asyncio.wait_for(page.task, 5)
        assert page.closed == [live.REFUSED]

    asyncio.run(main())


def expired_ticket():
    with time_machine.travel(time.time() - tickets.LIFETIME - 2):
        return ticket()


@pytest.mark.parametrize("text", [str, lambda: '{"page": "cluster"}', lambda: ticket() + "x", expired_ticket])
def test_a_page_without_a_valid_ticket_gets_nothing(live, text):
    async def main():
        page = Page(live, text())
        await asyncio.wait_for(page.task, 5)
        assert page.sent == [{"type": "websocket.accept"}, {"type": "websocket.close", "code": live.REFUSED}]

    asyncio.run(main())


def test_a_single_member_without_a_node_is_sent_no_error(live, settings, monkeypatch, tmp_path):
    def send(*args, **kwargs):
        raise OSError("no node")

    settings.RAFTLOG = {"DATA_DIR": str(tmp_path)}
    monkeypatch.setattr(live, "send", send)
    monkeypatch.setattr(live, "SILENCE", 0.05)

    async def main():
        page = Page(live)
        await asyncio.sleep(0.5)
        page.to.put_nowait({"type": "websocket.disconnect"})
        await asyncio.wait_for(page.task, 5)
        assert page.sent == [{"type": "websocket.accept"}]

    asyncio.run(main())


def test_a_page_that_is_left_leaves_no_channel_behind(live):

    async def main():
        page = Page(live)
        assert len(await members_of(live.channels, page)) == 1
        page.to.put_nowait({"type": "websocket.disconnect"})
        await asyncio.wait_for(page.task, 5)
        assert not any(live.channels.groups.values())
        assert not page.closed

    asyncio.run(main())


def test_a_page_whose_group_has_expired_joins_it_again(live, monkeypatch):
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
