"""The threads of asgiref's sync_to_async()."""

from asyncio import AbstractEventLoop

from asgiref.sync import SyncToAsync

from raftlog.utils.upstream import require

require(SyncToAsync, "threadlocal", "main_event_loop")


def calling_event_loop() -> AbstractEventLoop | None:
    """Return the event loop that has last run a function in this thread through sync_to_async(), if any."""
    return getattr(SyncToAsync.threadlocal, "main_event_loop", None)
