"""A subscription ends when the user's access does, also while nothing changes."""

import asyncio
import threading

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from channels.auth import AuthMiddlewareStack
from channels.testing import WebsocketCommunicator
from django.contrib.auth.models import Permission, User
from django.contrib.sessions.backends import cache
from django.db import OperationalError

from raftlog.contrib.feed import consumers
from raftlog.contrib.feed.consumers import ANONYMOUS, FORBIDDEN, NO_FEED, ChangesConsumer

INTERVAL = 0.01


class QuietConsumer(ChangesConsumer):
    """Has a feed in which nothing happens, because a test database has none."""

    async def _send_changes(self, models, since):
        await self._send_text('{"type": "subscribed"}')
        await asyncio.Event().wait()


@pytest.fixture
def clerk(db, client, settings, monkeypatch):
    monkeypatch.setattr(consumers, "RECHECK_INTERVAL", INTERVAL)
    settings.SESSION_ENGINE = cache.__name__
    user = User.objects.create(username="clerk", is_staff=True)
    user.user_permissions.add(Permission.objects.get(codename="view_account"))
    client.force_login(user)
    user.session = client.session
    return user


def code_after(withdraw, clerk, login="session", consumer=QuietConsumer):
    """Subscribe, see the subscription survive some checks, call `withdraw`, and return the close code."""

    async def with_token(scope, receive, send):
        await consumer.as_asgi()(scope | {"user": await User.objects.aget()}, receive, send)

    async def main():
        cookies = [(b"cookie", f"sessionid={clerk.session.session_key}".encode())] if login == "session" else []
        application = AuthMiddlewareStack(consumer.as_asgi() if cookies else with_token)
        browser = WebsocketCommunicator(application, "/changes/", cookies)
        await browser.connect()
        await browser.send_json_to({"subscribe": ["bank.account"]})
        await browser.receive_json_from(5)
        assert await browser.receive_nothing(5 * INTERVAL)
        await sync_to_async(withdraw)(clerk)
        code = (await browser.receive_output(5))["code"]
        await browser.disconnect()
        return code

    return async_to_sync(main)()


def expire(user):
    user.session.set_expiry(-1)
    user.session.save()


WITHDRAWALS = {
    "deactivated": (lambda user: User.objects.update(is_active=False), ANONYMOUS),
    "new password": (lambda user: User.objects.update(password="another"), ANONYMOUS),
    "no longer staff": (lambda user: User.objects.update(is_staff=False), FORBIDDEN),
    "lost permission": (lambda user: user.user_permissions.clear(), FORBIDDEN),
}


@pytest.mark.parametrize("login", ["session", "token"])
@pytest.mark.parametrize("name", WITHDRAWALS)
def test_a_subscription_ends_when_access_is_withdrawn(clerk, name, login):
    withdraw, code = WITHDRAWALS[name]
    assert code_after(withdraw, clerk, login) == code


@pytest.mark.parametrize("end", [expire, lambda user: user.session.flush()], ids=["expired", "logged out"])
def test_a_subscription_ends_with_its_session(clerk, end):
    assert code_after(end, clerk) == ANONYMOUS


@pytest.mark.parametrize("hangs", [False, True])
def test_a_browser_is_told_to_reconnect_if_its_permission_cannot_be_checked(clerk, monkeypatch, hangs):
    monkeypatch.setattr(consumers, "RECHECK_TIMEOUT", 1.5)  # now, because a check may begin before the fault
    closed = threading.Event()

    class Consumer(QuietConsumer):
        async def close(self, code=None, reason=None):
            closed.set()
            await super().close(code, reason)

    def fail(self, scope, model):
        if not hangs:
            raise OperationalError
        return closed.wait(5)

    def break_database(user):
        Consumer.can_subscribe = fail

    assert code_after(break_database, clerk, consumer=Consumer) == NO_FEED
