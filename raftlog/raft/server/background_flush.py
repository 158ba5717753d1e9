"""The thread that flushes a large file whose writer cannot be made to wait (rule: large files)."""

import contextlib
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import wait
from typing import Final

from raftlog.raft.server.threads import in_background

FLUSH_INTERVAL: Final = 0.02  # seconds


@contextlib.contextmanager
def flushing_in_background(flush: Callable[[], None]) -> Iterator[None]:
    """Keep calling `flush` while another program or a single SQL statement writes the file. Raises what it raises."""
    has_ended = threading.Event()

    def keep_flushing() -> None:
        while not has_ended.wait(FLUSH_INTERVAL):
            flush()

    flushing = in_background("flush", keep_flushing)
    try:
        yield
    finally:
        has_ended.set()
        wait([flushing])
    flushing.result()
