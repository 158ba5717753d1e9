"""Live updates for the admin pages, over a WebSocket between a staff member's browser and this site.

The node sends reports over the channel layer. This module renders them with the page's templates and sends the HTML to
the page's script. While none arrive, as under a WSGI server, the script polls for the same message instead.

The WebSocket has no authority of its own. Each of the browser's messages is a ticket from the page's view (tickets.py).
"""

import asyncio
import contextlib
import json
import logging
from typing import Any, Final

import msgspec
from asgiref.sync import sync_to_async
from channels.consumer import AsyncConsumer
from channels.security.websocket import AllowedHostsOriginValidator
from django.http import HttpRequest, JsonResponse
from django.template.loader import render_to_string

from raftlog.admin import tickets
from raftlog.admin.member_history import history_context
from raftlog.admin.pages import TIMEOUT, node_not_responding, path_of, report_of_cluster, rights_of
from raftlog.admin.tabs import module_of
from raftlog.admin.tickets import Ticket
from raftlog.conf import current_settings
from raftlog.exceptions import RaftlogError
from raftlog.node.live import LIVE_PATH, group, layer
from raftlog.operations.ask import send
from raftlog.operations.status.report import ClusterReport
from raftlog.operations.status.requests import (
    ListSamples,
    WatchReports,
)
from raftlog.operations.status.without_node import runs_without_node
from raftlog.utils.log_fields import log_fields

__all__ = ["with_live"]

logger = logging.getLogger("raftlog.live")

SILENCE: Final = 3.0  # seconds without a report, after which the page is told why
WATCH_INTERVAL: Final = 4.0  # seconds between two requests that keep the reports coming
RETRY: Final = 1.0  # seconds until a channel layer that failed is tried again
REFUSED: Final = 4403  # WebSocket close code, modeled on HTTP 403


class LiveConsumer(AsyncConsumer):  # type: ignore[misc]
    """One open page, on the event loop's thread. It is closed as soon as a valid ticket fails to arrive in time."""

    async def __call__(self, scope: dict[str, Any], receive: Any, send: Any) -> None:
        self._send = send
        await receive()  # websocket.connect
        await send({"type": "websocket.accept"})
        if (ticket := await self._next_ticket(receive)) is None:
            return
        self._ticket = ticket
        tasks = [asyncio.ensure_future(self._follow()), asyncio.ensure_future(self._watch())]
        try:
            while ticket := await self._next_ticket(receive):
                self._ticket = ticket
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _next_ticket(self, receive: Any) -> Ticket | None:
        """Wait for the browser's next ticket and return it, or return None if the browser has left.

        If no valid ticket arrives in time, close the WebSocket and return None.
        """
        with contextlib.suppress(TimeoutError):
            message = await asyncio.wait_for(receive(), tickets.LIFETIME)
            if message["type"] == "websocket.disconnect":
                return None
            if ticket := tickets.verify(message.get("text") or ""):
                return ticket
        await self._send({"type": "websocket.close", "code": REFUSED})
        return None

    async def _watch(self) -> None:
        """Keep asking the node to send reports. Its first response contains the samples of the last few minutes."""
        is_first = True
        while True:
            await until_node_is_expected()
            try:
                samples = await asyncio.to_thread(send, current_settings(), WatchReports(), timeout=2.0)
                if is_first:
                    await self._send_json(samples=msgspec.to_builtins(samples))
                    is_first = False
            except (RaftlogError, OSError) as error:
                await self._send_json(off=node_not_responding(error))
            await asyncio.sleep(WATCH_INTERVAL)

    async def _follow(self) -> None:
        settings = current_settings()
        while True:
            await until_node_is_expected()
            try:
                channels = layer()
                channel = await channels.new_channel()
                followed = group(settings.cluster, settings.node_id)
                await channels.group_add(followed, channel)
                try:
                    await self._forward(channels, channel)
                finally:
                    with contextlib.suppress(Exception):  # otherwise the layer would fill a channel that nobody reads
                        await channels.group_discard(followed, channel)
            except Exception as error:  # noqa: BLE001  (depends on the project's channel layer)
                reason = f"{type(error).__name__}: {error}"
                logger.info("live updates are off: %s", reason, extra=log_fields("live_off", reason=reason))
                text = f"The channel layer is not responding ({type(error).__name__}). Check CHANNEL_LAYERS."
                await self._send_json(off=text)
                await asyncio.sleep(RETRY)

    async def _forward(self, channels: Any, channel: str) -> None:
        """Forward reports until they stop. The caller then rejoins the group, because membership expires in a day."""
        while True:
            try:
                async with asyncio.timeout(SILENCE):
                    message = await channels.receive(channel)
            except TimeoutError:
                await self._send_json(off="No reports are arriving over the channel layer. Check CHANNEL_LAYERS.")
                return
            report = msgspec.convert(message["report"], ClusterReport)
            html = await sync_to_async(fragment, thread_sensitive=False)(self._ticket.page, report, self._ticket.rights)
            await self._send_json(html=html, samples=[message["sample"]] if message["sample"] else [])

    async def _send_json(self, **what: Any) -> None:
        await self._send({"type": "websocket.send", "text": json.dumps(what)})


async def until_node_is_expected() -> None:
    """Wait while this host is the only member and has no node. Nothing sends reports then, so the page polls."""
    while await asyncio.to_thread(runs_without_node, current_settings()):
        await asyncio.sleep(WATCH_INTERVAL)


def fragment(page: str, report: ClusterReport, rights: set[str]) -> str:
    context = module_of(page).fragment_context(report)
    context["rights"] = rights
    context |= {"may_change": "change_members" in rights, "may_transfer": "transfer_leadership" in rights}
    parts = [f"admin/raftlog/cluster/_{page}.html"]
    if page == "members" and not report.runs_in_clients:  # the standalone dashboard must not show who made a change
        parts.append("admin/raftlog/cluster/_member_history.html")
        context |= history_context()
    return render_to_string("admin/raftlog/cluster/_fragment.html", context | {"parts": parts})


def poll(request: HttpRequest, page: str) -> JsonResponse:
    """Answer a request for ?since=UNIX_TIME with what the WebSocket would send. The caller checks permissions."""
    try:
        since = float(request.GET["since"])
    except ValueError:
        since = 0.0
    report = report_of_cluster()
    message: dict[str, Any] = {"html": fragment(page, report, rights_of(request))}
    if report.runs_in_clients:  # only a node takes samples
        return JsonResponse(message)
    try:
        message["samples"] = msgspec.to_builtins(send(current_settings(), ListSamples(since), timeout=TIMEOUT))
    except (RaftlogError, OSError) as error:
        message["off"] = node_not_responding(error)
    return JsonResponse(message)


def issue_ticket(request: HttpRequest, page: str) -> JsonResponse:
    """Answer a request for ?ticket. The caller checks permissions."""
    return JsonResponse({"ticket": tickets.sign(Ticket(page, rights_of(request)))})


def live_application() -> Any:
    """Return the ASGI application for LIVE_PATH, which requires a ticket and an origin in ALLOWED_HOSTS."""
    return AllowedHostsOriginValidator(LiveConsumer.as_asgi())


def with_live(application: Any) -> Any:
    """Return an ASGI application that serves `application`, and the WebSocket that updates the admin's cluster pages.

    `raft run` does this itself. For another server, call this function in `asgi.py`. Import it after
    `get_asgi_application()` has set up Django.
    """
    live = live_application()

    async def serve(scope: dict[str, Any], receive: Any, send: Any) -> None:
        is_live = scope["type"] == "websocket" and path_of(scope) == LIVE_PATH
        await (live if is_live else application)(scope, receive, send)

    return serve
