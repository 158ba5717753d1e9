"""The standalone dashboard: the cluster's pages behind a one-time link, without a login, database or admin.

Logging in writes to the database and so requires a quorum; these read-only pages are for when there is none. A link
names the node that issued it and can be opened once, within KEY_LIFE. The node that receives the link checks it
with the issuer and sets a cookie signed with the cluster's secret, which every node accepts for COOKIE_LIFE.
"""

import asyncio
import hmac
import logging
import secrets
import threading
from functools import cache
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qs

from django.core.signing import BadSignature, TimestampSigner
from django.http import HttpResponse, parse_cookie
from django.template import Engine

from raftlog.admin.pages import path_of, report_of_cluster
from raftlog.admin.tabs import LIVE, PAGES, module_of
from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.ask import send
from raftlog.operations.status import probe_paths
from raftlog.raft.server.node_request import (
    NodeRequest,
)
from raftlog.utils import clock, hints
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.live")

PATH: Final = probe_paths.DASHBOARD
KEY_LIFE: Final = 300.0  # seconds in which a link may be opened
COOKIE_LIFE: Final = 3600  # seconds
MAX_KEYS: Final = 100  # unopened links; beyond this, the oldest is invalidated
COOKIE: Final = "raftlog_page"
TIMEOUT: Final = 2.0  # seconds for the answer of the node that made a link

PACKAGE: Final = Path(__file__).parents[1]
FILES: Final = {"page.css": "text/css", "base.css": "text/css", "cluster.css": "text/css", "live.js": "text/javascript"}
HEADERS: Final = {
    "Cache-Control": "no-store",
    "Referrer-Policy": "no-referrer",  # the first URL contains the key
    "X-Content-Type-Options": "nosniff",
    "X-Robots-Tag": "noindex",
    "Content-Security-Policy": (
        "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; base-uri 'none';"
        " form-action 'none'; frame-ancestors 'none'"
    ),
}
REFUSED: Final = (
    "This page requires a one-time link, valid for 5 minutes. To get one, run this on any host: "
    "manage.py raft dashboard-url\n"
)


class MakePageKey(NodeRequest[str], frozen=True, tag="make_page_key"):
    """Asks a node for the key of a new link."""


class UsePageKey(NodeRequest[bool], frozen=True, tag="use_page_key"):
    """Asks a node whether a link may be opened. This request consumes the key."""

    key: str


class LinkedPages:
    """An ASGI application for all paths below PATH. One for each node. Thread-safe."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._lock = threading.Lock()  # protects _until
        # Key of an unopened link -> the link's expiry by clock.monotonic(), oldest first.
        self._until: dict[str, float] = {}
        others: list[bytes | str] = [*settings.secret_keys[1:]]
        salt = f"raftlog.page.{settings.cluster}"
        self._signer = TimestampSigner(key=settings.secret_keys[0], salt=salt, fallback_keys=others)

    # The subcommand and the other nodes send these requests, which require the cluster's secret.

    @MakePageKey.handler
    def make_key(self, request: MakePageKey) -> str:
        key = f"{self._settings.node_id}.{secrets.token_urlsafe(32)}"
        with self._lock:
            if len(self._until) >= MAX_KEYS:
                del self._until[next(iter(self._until))]
            self._until[key] = clock.monotonic() + KEY_LIFE
        return key

    @UsePageKey.handler
    def use_key(self, request: UsePageKey) -> bool:
        given = request.key.encode()
        with self._lock:
            # Compare every key in constant time, so that timing reveals nothing.
            found = [key for key in self._until if hmac.compare_digest(key.encode(), given)]
            return bool(found) and self._until.pop(found[0]) > clock.monotonic()

    def beside(self, application: Any) -> Any:
        """Return an ASGI application that serves these pages, and passes all other requests to `application`."""

        async def serve(scope: dict[str, Any], receive: Any, send: Any) -> None:
            is_ours = scope["type"] == "http" and path_of(scope).startswith(PATH)
            await (self if is_ours else application)(scope, receive, send)

        return serve

    async def __call__(self, scope: dict[str, Any], receive: Any, send: Any) -> None:
        response = await asyncio.to_thread(self.answer, scope)
        headers = [*response.items(), *(("Set-Cookie", each.OutputString()) for each in response.cookies.values())]
        encoded = [(name.lower().encode("ascii"), value.encode("latin-1")) for name, value in headers]
        await send({"type": "http.response.start", "status": response.status_code, "headers": encoded})
        await send({"type": "http.response.body", "body": b"" if scope["method"] == "HEAD" else response.content})

    def answer(self, scope: dict[str, Any]) -> HttpResponse:
        """Return the response to one request. Runs in a worker thread, because it waits for other nodes."""
        name = path_of(scope).removeprefix(PATH)
        if scope["method"] not in ("GET", "HEAD"):
            return HttpResponse(status=405, headers={"Allow": "GET, HEAD", **HEADERS})
        if name in FILES:
            content = (PACKAGE / "static" / "raftlog" / name).read_bytes()
            return HttpResponse(content, content_type=f"{FILES[name]}; charset=utf-8", headers=HEADERS)
        if given := parse_qs(scope["query_string"].decode("latin-1")).get("key"):
            return self._opened(given[0], is_secure=scope.get("scheme") == "https")
        if not self._has_cookie(scope):
            return refused()
        page = name.rstrip("/") or "cluster"
        if page not in LIVE:
            text = "Page not found. Use the tabs to navigate.\n"
            return HttpResponse(text, status=404, content_type="text/plain; charset=utf-8", headers=HEADERS)
        return HttpResponse(self._render(page, "../" if name else ""), headers=HEADERS)

    def _opened(self, key: str, *, is_secure: bool) -> HttpResponse:
        if not self._may_open(key):
            return refused()
        # Relative, like the cookie's path, because the pages may be served under any prefix.
        response = HttpResponse(status=303, headers={"Location": "./", **HEADERS})
        value = self._signer.sign(secrets.token_urlsafe(8))
        response.set_cookie(
            COOKIE, value, max_age=COOKIE_LIFE, path="", secure=is_secure, httponly=True, samesite="Lax"
        )
        return response

    def _may_open(self, key: str) -> bool:
        """Check the key with the node that issued it, so that the key can be used only once across the cluster."""
        made_by = key.rpartition(".")[0]
        if made_by == self._settings.node_id:
            return self.use_key(UsePageKey(key))
        rows = {row.node_id: row for row in report_of_cluster(self._settings).members}
        if made_by not in rows:
            return False
        try:
            address = rows[made_by].address
            return send(self._settings, UsePageKey(key), target=address, timeout=TIMEOUT)
        except (RaftlogError, OSError) as error:
            reason = f"{made_by} is not responding: {error}"
            logger.warning(
                "rejected a dashboard link: %s. Create another with `manage.py raft dashboard-url` where a node is up",
                reason,
                extra=log_fields("link_refused", reason=reason),
            )
            return False

    def _has_cookie(self, scope: dict[str, Any]) -> bool:
        header = next((value for name, value in scope["headers"] if name == b"cookie"), b"")
        try:
            self._signer.unsign(parse_cookie(header.decode("latin-1")).get(COOKIE, ""), max_age=COOKIE_LIFE)
        except BadSignature:
            return False
        return True

    def _render(self, page: str, root: str) -> str:
        tabs = [tab for tab in PAGES if tab.live]
        report = report_of_cluster(self._settings)
        context = {"page": page, "root": root, "tabs": tabs, "cluster": self._settings.cluster, "report": report}
        context["rights"] = ()  # the admin's other pages are not available here
        return templates().render_to_string("raftlog/page.html", context | module_of(page).fragment_context(report))


def refused() -> HttpResponse:
    return HttpResponse(
        hints.for_playground(REFUSED), status=403, content_type="text/plain; charset=utf-8", headers=HEADERS
    )


@cache
def templates() -> Engine:
    """Return an engine for raftlog's templates, because the project's own may not be able to load them."""
    libraries = {"raftlog_cluster": "raftlog.templatetags.raftlog_cluster"}
    return Engine(dirs=[PACKAGE / "templates"], libraries=libraries)
