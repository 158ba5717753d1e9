"""The page's server: static files, a WebSocket that pushes changes, and one endpoint for actions."""

import asyncio
import json
import secrets
import signal
from collections.abc import Callable
from typing import Any

from autobahn.exception import Disconnected

from demo_site.bank.forms import normalize_name
from demo_site.room import files
from demo_site.room.player import ScenePlayer
from demo_site.room.room import PACES, Room
from demo_site.room.scenes import scenes_for
from demo_site.room.visitors import Visitors
from raftlog.utils import clock

INTERVAL = 0.05  # seconds between checks for changes
LIVE_INTERVAL = 0.25  # the same at live speed, where single entries are too fast to follow
MAX_BODY = 1_000  # bytes
MAX_NAME = 20  # characters of a visitor's name
POLICY = (
    "default-src 'none'; script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'; img-src 'self'; connect-src 'self'; "
    "frame-ancestors 'none'"
)


def serve_page(room: Room, visitors: Visitors, on_listening: Callable[[str], None]) -> None:
    """Serve until SIGINT or SIGTERM. Call from the main thread."""
    from raftlog.raft.transport.daphne import DaphneServer  # installs the reactor of this process

    player = ScenePlayer(room, visitors, scenes_for(len(room.seen)))
    application = RoomApplication(room, visitors, player)

    def listening(addresses: list[tuple[str, int]]) -> None:
        application.port = addresses[0][1]
        on_listening(f"http://127.0.0.1:{application.port}/")

    async def background() -> None:
        await asyncio.gather(room.run(), room.run_banks(), visitors.run(), player.run())

    server = DaphneServer(application, "127.0.0.1", room.page_port, on_listening=listening, background=background)
    before = {number: signal.signal(number, lambda *_: server.stop()) for number in (signal.SIGINT, signal.SIGTERM)}
    try:
        server.run()
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


class RoomApplication:
    """An ASGI application. It runs in the main thread's event loop, because nodes must be started from there."""

    def __init__(self, room: Room, visitors: Visitors, player: ScenePlayer) -> None:
        self._room = room
        self._visitors = visitors
        self._player = player
        self.port = 0

    def _is_ours(self, origin: str) -> bool:
        return origin in (f"http://127.0.0.1:{self.port}", f"http://localhost:{self.port}")

    async def __call__(self, scope: dict[str, Any], receive: Any, send: Any) -> None:
        headers = dict(scope["headers"])
        origin = headers.get(b"origin", b"").decode(errors="replace")
        if origin and not self._is_ours(origin):
            await refuse(scope, send, "this demo only accepts requests from its own page")
        elif scope["type"] == "websocket":
            await self._push_changes(receive, send)
        elif scope["method"] == "POST" and scope["path"] == "/act":
            await self._act(receive, send)
        elif scope["method"] == "GET" and (file := files.find(scope["path"], nonce := secrets.token_urlsafe())):
            await answer(send, 200, file.body, file.content_type, nonce)
        else:
            await answer(send, 404, b"there is no such page\n", "text/plain")

    async def _push_changes(self, receive: Any, send: Any) -> None:
        """Send each part of the view once, and again whenever it has changed."""
        await receive()
        await send({"type": "websocket.accept"})
        told: dict[str, Any] = {}
        gone = asyncio.ensure_future(receive())
        try:
            while not gone.done():
                self._room.view.show("rate", self._visitors.per_second())
                changed = {part: value for part, value in self._room.view.items() if told.get(part) is not value}
                if changed:
                    told = dict(self._room.view)
                    changed["now"] = round(clock.monotonic(), 3)
                    await send({"type": "websocket.send", "text": json.dumps(changed, separators=(",", ":"))})
                await asyncio.wait([gone], timeout=LIVE_INTERVAL if self._room.pace == "live" else INTERVAL)
        except Disconnected:
            return  # the browser disconnected just before the send
        finally:
            gone.cancel()

    async def _act(self, receive: Any, send: Any) -> None:
        body, more = b"", True
        while more and len(body) <= MAX_BODY:
            message = await receive()
            body += message.get("body", b"")
            more = message.get("more_body", False)
        try:
            asked = json.loads(body)
            self.act(str(asked["action"]), str(asked.get("on", "")))
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            await answer(send, 400, json.dumps({"error": str(error)}).encode(), "application/json")
            return
        await answer(send, 200, b"{}", "application/json")

    def act(self, action: str, on: str) -> None:
        """Perform `action` on a node, scene, pace or person. Raises ValueError if the request is invalid."""
        room, player = self._room, self._player
        on_nodes: dict[str, Callable[[str], None]] = {
            "kill": room.kill, "cut": room.cut, "back": room.bring_back
        }  # fmt: skip
        others: dict[str, tuple[Callable[..., None], Any]] = {
            "scene": (player.begin, player.scenes), "pace": (room.set_pace, PACES)
        }  # fmt: skip
        if action in on_nodes:
            if on not in room.seen:
                raise ValueError(f"there is no node {on!r}")
            if action != "back" and not room.cluster[on].is_running:
                raise ValueError(f"Node {on} is not running.")
            room.story.say(NARRATION[action].format(on), "act")
            on_nodes[action](on)
            player.end_if_disturbed()
        elif action in others:
            do, known = others[action]
            if on not in known:
                raise ValueError(f"{on!r} is not one of {', '.join(known)}")
            do(on)
        elif action == "step":
            self._visitors.step()
        elif action == "leave":
            player.leave()
        elif action == "pay":
            if not 0 < len(name := normalize_name(on)) <= MAX_NAME:
                raise ValueError(f"Enter a name of 1 to {MAX_NAME} characters.")
            self._visitors.pay_in(name)
        else:
            raise ValueError(f"{action!r} is not one of {', '.join([*on_nodes, *others, 'step', 'leave', 'pay'])}")


NARRATION = {
    "kill": "You kill node {} without warning (kill -9).",
    "cut": "You disconnect node {} from the network.",
    "back": "You bring node {} back.",
}


async def answer(send: Any, status: int, body: bytes, kind: str, nonce: str = "") -> None:
    policy = POLICY.format(nonce=nonce or secrets.token_urlsafe())
    told = {"content-type": kind, "content-security-policy": policy, "cache-control": "no-store"}
    headers = [(name.encode(), value.encode()) for name, value in told.items()]
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": body})


async def refuse(scope: dict[str, Any], send: Any, text: str) -> None:
    if scope["type"] == "websocket":
        await send({"type": "websocket.close", "code": 4403})
    else:
        await answer(send, 403, f"{text}\n".encode(), "text/plain")
