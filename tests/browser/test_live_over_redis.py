"""Two app processes beside a node, joined by Redis: live; Redis stopped: pages say so and poll; back: live."""

import asyncio
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import pytest
from channels_redis.core import RedisChannelLayer

from raftlog.testing.processes import free_ports
from raftlog.utils import clock
from tests.browser.pages import Tab, browser, running_site
from tests.browser.redis_server import Redis
from tests.recipes import recipe

__all__ = ["browser"]  # the fixture

pytestmark = pytest.mark.processes


@pytest.fixture(scope="module")
def redis(tmp_path_factory):
    redis = Redis(tmp_path_factory.mktemp("redis"))
    redis.start()
    yield redis
    redis.stop()


@pytest.fixture(scope="module")
def site(tmp_path_factory, redis):
    environment = {"RAFTLOG_TEST_REDIS": str(redis.port)}
    with running_site(
        tmp_path_factory.mktemp("site"), settings_module="tests.browser.redis_settings", environment=environment
    ) as site:
        yield site


@pytest.fixture(scope="module")
def apps(site):
    """The addresses of two app processes on the host of node a."""
    ports = free_ports(2)
    processes = [
        subprocess.Popen(
            [sys.executable, "-m", "daphne", "-p", str(port), "tests.browser.redis_asgi:application"],
            env=site["a"].environment,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        for port in ports
    ]
    yield [f"http://127.0.0.1:{port}" for port in ports]
    for process in processes:
        process.kill()
        process.wait()


def open_tab(browser, address):
    deadline = clock.monotonic() + 60
    while True:
        try:
            socket.create_connection(("127.0.0.1", urlsplit(address).port)).close()
            break
        except ConnectionRefusedError:
            assert clock.monotonic() < deadline, f"nothing listens at {address}"
            clock.sleep(0.1)
    return Tab(browser.new_context(viewport={"width": 1200, "height": 900}).new_page(), address)


def test_pages_of_two_app_processes_are_live_while_redis_is_there(browser, site, apps, redis):
    tabs = [open_tab(browser, address) for address in apps]
    for tab in tabs:
        tab.open("cluster")
        tab.wait_until_live()
    redis.stop()
    for tab in tabs:
        tab.wait_for_text("#rl-live", "Check CHANNEL_LAYERS")
    site["b"].shell("from demo_site.bank.models import Account; Account.objects.create(name='x', balance=0, paid_in=0)")
    index = site.wait_all_applied(timeout=60)
    assert all(status["healthy"] for status in site.statuses().values())
    for tab in tabs:
        tab.wait_for_text(".rl-table", f"{index:,}")
    redis.start()
    for tab in tabs:
        tab.wait_until_live()
        tab.page.context.close()


def test_a_quiet_consumer_outlasts_the_blocking_read_of_the_documented_layer(site, redis):
    """redis-py 8 times out after five seconds by default, just as channels-redis 4.3's read would return."""
    settings = {}
    exec(recipe("docs/howto/admin.md", "channel-layer").replace("6379", str(redis.port)), settings)
    layer = RedisChannelLayer(**settings["CHANNEL_LAYERS"]["default"]["CONFIG"])

    async def receive_late():
        receiving = asyncio.create_task(layer.receive("quiet"))
        await asyncio.wait([receiving], timeout=layer.brpop_timeout + 1)
        await layer.send("quiet", {"type": "late"})
        try:
            return await receiving
        finally:
            await layer.close_pools()

    with ThreadPoolExecutor(1) as pool:  # Playwright runs an event loop in this thread
        assert pool.submit(asyncio.run, receive_late()).result() == {"type": "late"}
