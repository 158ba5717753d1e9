"""Part: the base of a node's services beside Raft, such as the scrubber. Each has threads, a status and requests."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, TypeVar

from raftlog.runtime import clock
from raftlog.runtime.threads import NodeThread

# Arguments and answer are plain data. A client or a peer asks for it by name.
Request = Callable[[dict[str, Any]], Any]
Method = TypeVar("Method", bound=Callable[..., Any])


def request(name: str) -> Callable[[Method], Method]:
    """Make a method the answer to requests of this name. The method gets the arguments, on any thread."""

    def mark(method: Method) -> Method:
        method.answers_request = name  # type: ignore[attr-defined]
        return method

    return mark


def requests_of(answering: object) -> dict[str, Request]:
    """Name -> method, for each method of `answering` that is marked with @request."""
    methods = [getattr(answering, name) for name in dir(type(answering)) if callable(getattr(type(answering), name))]
    return {method.answers_request: method for method in methods if hasattr(method, "answers_request")}


class Component:
    """Call start(), ask_to_stop() and join() once each, in this order. Call the other methods from any thread."""

    def __init__(self, node_id: str, on_death: Callable[[str, BaseException], None]) -> None:
        self.threads: list[NodeThread] = []  # add_thread() fills it before start(), so it needs no lock
        # Set by ask_to_stop(). Each thread ends soon after that.
        self.stopping = threading.Event()
        self._node_id = node_id
        self._on_death = on_death

    def add_thread(self, name: str, main: Callable[[Callable[[str], None]], None]) -> None:
        """Add a thread; call this before start(). `main` gets NodeThread.set_status(), to tell what it does."""
        thread = NodeThread(f"raftlog-{self._node_id}-{name}", main, self._on_death)
        self.threads.append(thread)

    def start(self) -> None:
        for thread in self.threads:
            thread.start()

    def ask_to_stop(self) -> None:
        self.stopping.set()

    def join(self, timeout: float) -> list[str]:
        """Wait until the threads have ended. Returns the names of those that did not within `timeout` seconds."""
        deadline = clock.monotonic() + timeout
        return [thread.name for thread in self.threads if not thread.join(deadline - clock.monotonic())]

    def status(self) -> dict[str, Any]:
        """Entries for the status of the node, which joins the lists "problems" and "warnings" of all parts."""
        return {}

    def requests(self) -> dict[str, Request]:
        return requests_of(self)
