"""A Channels consumer that notifies browsers of changed rows, as JSON over WebSocket.

    path("changes/", ChangesConsumer.as_asgi())  # inside AllowedHostsOriginValidator and AuthMiddlewareStack

The browser subscribes once with {"subscribe": ["shop.article"], "since": 1234}, where the optional `since` is the last
index it has seen. The browser then receives these messages:

    {"type": "subscribed", "index": …, "models": […]}
    {"type": "change", "index": …, "rows": [{"model", "operation", "pk", "columns"}]}
    {"type": "reset", "index": …}         changes were missed, so the browser should reload the page

Messages contain no column values; the browser fetches the values from the project's own views.

All browsers on an event loop share one feed reader, and the encoding of each change. Each has a queue of up to
`queue_limit` messages. Its permission is checked again on a timer, so that the cost does not depend on the number of
changes.
"""

import asyncio
import contextlib
import json
import logging
from collections.abc import Mapping
from datetime import timedelta
from typing import Annotated, Any, ClassVar, Final, cast
from weakref import WeakKeyDictionary

import msgspec
from asgiref.sync import sync_to_async
from channels.db import database_sync_to_async
from channels.generic.websocket import AsyncWebsocketConsumer
from django.apps import apps
from django.contrib.auth import get_permission_codename
from django.db.models import ForeignKey, Model

from raftlog.apply.metadata.table_names import names_in_feed
from raftlog.contrib.feed.current_scope import current_scope
from raftlog.contrib.feed.messages import Message, Value
from raftlog.contrib.feed.reader import RETRY, Change, ChangeFeed, FeedReset, changes
from raftlog.exceptions.apply import ChangeFeedOff
from raftlog.operations.inspection.secrets import has_secret_name
from raftlog.utils.durations import in_seconds
from raftlog.utils.log_fields import log_fields
from raftlog.utils.staleness import local_reads

__all__ = ["ChangesConsumer"]

logger = logging.getLogger("raftlog.feed")

# WebSocket close codes.
BAD_MESSAGE: Final = 4400
ANONYMOUS: Final = 4401
FORBIDDEN: Final = 4403
TIMED_OUT: Final = 4408
TOO_SLOW: Final = 4429
NO_FEED: Final = 4503

MAX_MESSAGE: Final = 16 << 10  # characters that a browser may send
MAX_MODELS: Final = 100  # per subscription
RECHECK_INTERVAL: Final = 10.0  # seconds between two checks of a subscriber's permission
RECHECK_TIMEOUT: Final = 10.0  # seconds for one such check


class Broadcast:
    """Reads the feed for all subscribers of one event loop, while there are any. Use it only from that loop."""

    def __init__(self) -> None:
        # The queues that have missed nothing since they joined, each with the models that it follows.
        self._queues: dict[asyncio.Queue[Message | None], Mapping[str, type[Model]]] = {}
        # The task that reads the feed, or None if there are no subscribers.
        self._task: asyncio.Task[None] | None = None
        # Set once the task has found its starting index or has failed. join() creates a new event for each task.
        self._has_begun = asyncio.Event()

    async def join(self, queue: asyncio.Queue[Message | None], models: Mapping[str, type[Model]]) -> None:
        """Put all later changes of `models` into the queue, and None if the feed ends. A full queue is dropped."""
        self._queues[queue] = models
        if self._task is None or self._task.done():
            self._has_begun = asyncio.Event()
            self._task = asyncio.create_task(self._run(self._has_begun))
        await self._has_begun.wait()

    def leave(self, queue: asyncio.Queue[Message | None]) -> None:
        self._queues.pop(queue, None)
        if not self._queues and self._task is not None:
            self._task.cancel()
            self._task = None

    def has(self, queue: asyncio.Queue[Message | None]) -> bool:
        """Return whether the queue has missed nothing since joining."""
        return queue in self._queues

    async def _run(self, has_begun: asyncio.Event) -> None:
        try:
            feed = changes()
            while feed.index is None:
                await sync_to_async(feed.begin)()
                if feed.index is None:
                    await asyncio.sleep(RETRY)
            has_begun.set()
            async for value in feed:
                self._put(value)
        except ChangeFeedOff as error:
            logger.error(
                "cannot send changes to browsers: %s", error, extra=log_fields("feed_ended", reason=str(error))
            )
        except Exception:  # browsers must not wait forever
            logger.exception(
                "stopped sending changes to browsers. Fix the error below and restart this process",
                extra=log_fields("feed_ended"),
            )
        has_begun.set()
        self._put(None)

    def _put(self, value: Value | None) -> None:
        message = None if value is None else Message(value)
        for queue, models in list(self._queues.items()):
            if message is not None and not message.concerns(models):
                continue
            if queue.full():
                del self._queues[queue]
            else:
                queue.put_nowait(message)


# Each loop's thread adds only its own item, so the dictionary needs no lock.
_broadcasts: WeakKeyDictionary[asyncio.AbstractEventLoop, Broadcast] = WeakKeyDictionary()


class ChangesConsumer(AsyncWebsocketConsumer):  # type: ignore[misc]
    """Sends row changes to one browser. Override `can_subscribe()` to control which models a user may follow.

    Attributes:
        queue_limit: The number of messages to buffer for a slow browser. Beyond that number, the connection is closed
            with code 4429 and the browser should reconnect with `since`.
        subscribe_timeout: The seconds after which a connection that has not subscribed is closed with code 4408.
        channel_layer_alias: The consumer uses no channel layer. If your subclass does, set this to `"default"`.
    """

    queue_limit: ClassVar[int] = 1_000
    subscribe_timeout: ClassVar[float | timedelta] = 10.0
    # Changes come from the feed. With a layer, Channels would also wait on the layer, and end the consumer if the layer
    # fails.
    channel_layer_alias = ""

    _has_received = False  # whether the browser has sent the one message that it may send
    _is_closed = False
    # Anyone may connect, so this task limits for how long. After a subscription, this task sends the changes.
    _task: asyncio.Task[None]

    def can_subscribe(self, scope: Mapping[str, Any], model: type[Model]) -> bool:
        """Return whether the connection with this ASGI `scope` may follow changes to `model`.

        Called for each model when a browser subscribes, also if the visitor is anonymous, and then every ten seconds
        with the session and the user reloaded. The default requires an active staff user with the model's view
        permission, and refuses a model whose keys look like secrets, such as those of sessions and tokens. An override
        may query the database.
        """
        if _has_secret_keys(model):
            return False
        user, options = scope.get("user"), model._meta
        permission = f"{options.app_label}.{get_permission_codename('view', options)}"
        return bool(user is not None and user.is_active and user.is_staff and user.has_perm(permission))

    async def connect(self) -> None:
        self._task = asyncio.create_task(self._close_at_timeout())
        await self.accept()

    async def close(self, code: int | None = None, reason: str | None = None) -> None:
        if not self._is_closed:
            self._is_closed = True
            await super().close(code, reason)

    async def disconnect(self, code: int) -> None:
        self._task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self._task

    async def receive(self, text_data: str | None = None, bytes_data: bytes | None = None) -> None:
        if self._has_received or self._is_closed:
            await self.close(BAD_MESSAGE, "already subscribed; open another connection")
            return
        self._has_received = True
        self._task.cancel()
        try:
            models, since = _parse(text_data)
        except ValueError as error:
            await self.close(BAD_MESSAGE, str(error)[:120])
            return
        except LookupError as error:
            await self._refuse(self.scope, BAD_MESSAGE, str(error))
            return
        if reason := await database_sync_to_async(self._reason_to_refuse)(self.scope, models):
            await self._refuse(self.scope, FORBIDDEN, reason)
            return
        self._task = asyncio.create_task(self._serve(models, since))

    def _reason_to_refuse(self, scope: Mapping[str, Any], models: Mapping[str, type[Model]]) -> str:
        for model in dict.fromkeys(models.values()):
            if not self.can_subscribe(scope, model):
                return f"permission denied for {model._meta.label_lower}"
        return ""

    async def _serve(self, models: Mapping[str, type[Model]], since: int | None) -> None:
        """Send changes until the feed ends or the permission does. Either closes the connection."""
        tasks = [asyncio.create_task(self._send_changes(models, since)), asyncio.create_task(self._recheck(models))]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
        for task in done:
            task.result()

    async def _recheck(self, models: Mapping[str, type[Model]]) -> None:
        """Return after closing the connection, once the permission is withdrawn or cannot be confirmed."""
        reason = ""
        while not reason:
            await asyncio.sleep(RECHECK_INTERVAL)
            # database_sync_to_async() would open a database connection for each browser. Without shield(), the timeout
            # would wait for a query that hangs.
            check = asyncio.shield(sync_to_async(self._check_current_scope)(models))
            try:
                scope, reason = await asyncio.wait_for(check, RECHECK_TIMEOUT)
            except Exception as error:  # noqa: BLE001  (depends on the project's sessions and can_subscribe())
                await self.close(NO_FEED, f"cannot check the permission ({type(error).__name__:.60}); reconnect later")
                return
        await self._refuse(scope, FORBIDDEN, reason)

    def _check_current_scope(self, models: Mapping[str, type[Model]]) -> tuple[Mapping[str, Any], str]:
        # The feed comes from this host's database, so it is never ahead of a withdrawal that is read from there.
        with local_reads():
            scope = current_scope(self.scope)
            return scope, self._reason_to_refuse(scope, models)

    async def _close_at_timeout(self) -> None:
        seconds = in_seconds(self.subscribe_timeout)
        await asyncio.sleep(seconds)
        await self.close(TIMED_OUT, f"no subscription within {seconds:g} seconds")

    async def _refuse(self, scope: Mapping[str, Any], code: int, reason: str) -> None:
        """Close the connection. An anonymous visitor gets no reason, which would tell which models exist."""
        user = scope.get("user")
        if user is not None and user.is_authenticated:
            await self.close(code, reason[:120])
        else:
            await self.close(ANONYMOUS, "sign in first")

    async def _send_changes(self, models: Mapping[str, type[Model]], since: int | None) -> None:
        broadcast = _broadcasts.setdefault(asyncio.get_running_loop(), Broadcast())
        queue: asyncio.Queue[Message | None] = asyncio.Queue(self.queue_limit)
        try:
            await broadcast.join(queue, models)
            index = await self._start_subscription(since, models)
            # The feed supplies the changes from before join(). One that is also in the queue is sent only once.
            index = await self._catch_up(changes(index, tables=models, timeout=0), models)
            while (broadcast.has(queue) or not queue.empty()) and (message := await queue.get()) is not None:
                value = message.value
                if isinstance(value, FeedReset) and value.index < index:
                    index = value.index - 1  # the log was rewound, so the following changes are new
                if (value.entry_index if isinstance(value, Change) else value.index) <= index:
                    continue
                await self._send_text(message.text_for(models))
        except ChangeFeedOff as error:
            await self.close(NO_FEED, str(error)[:120])
        else:
            if broadcast.has(queue):
                await self.close(NO_FEED, "the change feed has ended; reconnect later")
            else:
                await self.close(TOO_SLOW, "too slow; reconnect with `since`")
        finally:
            broadcast.leave(queue)

    async def _catch_up(self, before: ChangeFeed, models: Mapping[str, type[Model]]) -> int:
        """Send the earlier changes, and return the index reached. Waits if the database is unavailable."""
        while True:
            async for value in before:
                await self._send_text(Message(value).text_for(models))
            if not before.has_read_error and before.index is not None:
                return before.index
            await asyncio.sleep(RETRY)

    async def _start_subscription(self, since: int | None, models: Mapping[str, type[Model]]) -> int:
        """Announce the index after which changes follow, and return it.

        The browser uses that index as `since` if a reconnect comes first.
        """
        newest = await self._catch_up(changes(tables=models, timeout=0), models)
        index = newest if since is None else since
        labels = sorted({model._meta.label_lower for model in models.values()})
        await self._send_text(json.dumps({"type": "subscribed", "index": index, "models": labels}))
        if index <= newest:
            return index
        # The browser may have followed another log, as before `raft init --adopt`. If this host is only behind the
        # browser's previous one, the reset is needless but harmless.
        await self._send_text(Message(FeedReset(newest)).text_for(models))
        return newest

    async def _send_text(self, text: str) -> None:
        if not self._is_closed:
            await self.send(text_data=text)


class _Subscription(msgspec.Struct):
    """The message that a browser sends."""

    subscribe: Annotated[list[str], msgspec.Meta(min_length=1, max_length=MAX_MODELS)]
    since: Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)] | None = None


_decoder = msgspec.json.Decoder(_Subscription)


def _has_secret_keys(model: type[Model]) -> bool:
    """Return whether the Log page would hide the primary key, or the key that it refers to."""
    for field in model._meta.pk_fields:
        if has_secret_name(model._meta.db_table, str(field.column)):
            return True
        if isinstance(field, ForeignKey) and _has_secret_keys(field.target_field.model):
            return True
    return False


def _parse(text: str | None) -> tuple[dict[str, type[Model]], int | None]:
    """Return the requested models by table name, and `since`. Raises ValueError, or LookupError for a model."""
    if text is None or len(text) > MAX_MESSAGE:
        raise ValueError(f"expected a text message of at most {MAX_MESSAGE} characters")
    try:
        wanted = _decoder.decode(text)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise ValueError(f'send {{"subscribe": ["app.model"]}}: {error}') from None
    return {name: model for model in map(_model, wanted.subscribe) for name in names_in_feed(model)}, wanted.since


def _model(label: str) -> type[Model]:
    try:
        return cast("type[Model]", apps.get_model(label))
    except LookupError, ValueError:
        raise LookupError(f"there is no model {label[:60]!r}: use the form app_label.model") from None
