"""Services: functions of a project or a battery that run in threads of the node's process, as long as the node runs.

    @raftlog.node_service
    def watch(node):
        while not node.stopping.wait(1.0):
            if node.is_leader():
                ...

`raft run` starts each registered function in a thread of its own, once the node runs, and stops it before the node.
Registering starts nothing, so it may be done while apps are loaded. Only `raft run` does this: a process that is the
node for a moment (node/one_voter.py) has none.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from django.db import connections

from raftlog.log_fields import log_fields
from raftlog.runtime.part import Part

logger = logging.getLogger("raftlog.node")

RESTART_PAUSE: Final = 5.0  # seconds until a service that failed is started again
JOIN_TIMEOUT: Final = 5.0  # seconds for all of them, when the node stops


@dataclass(slots=True)
class NodeServiceContext:
    """The argument of a service. The service must return once `stopping` is set. The fields never change."""

    node_id: str
    is_leader: Callable[[], bool]  # whether this node leads now
    stopping: threading.Event


Service = Callable[[NodeServiceContext], None]

_registered: dict[str, Service] = {}  # name with its module -> function. Changes: node_service()


def node_service(function: Service) -> Service:
    """Decorator: run `function` beside this host's node. Thread-safe."""
    _registered[f"{function.__module__}.{function.__qualname__}"] = function
    return function


class NodeServices(Part):
    """The services of one node. If one raises, the error is logged, and the service is started again."""

    def __init__(self, node_id: str, is_leader: Callable[[], bool]) -> None:
        super().__init__(node_id, on_death=lambda name, error: None)  # the node goes on
        self._context = NodeServiceContext(node_id, is_leader, self.stopping)
        for name, service in sorted(_registered.copy().items()):
            self.add_thread(f"service-{name}", partial(self._run, name, service))

    def _run(self, name: str, service: Service, now_doing: Callable[[str], None]) -> None:
        """Body of the thread of one service."""
        while not self.stopping.is_set():
            try:
                return service(self._context)
            except Exception:
                fields = log_fields("service_failed", about=name)
                logger.exception(
                    "the service %s failed, and is started again in %g s. If this repeats, mend the error below",
                    name,
                    RESTART_PAUSE,
                    extra=fields,
                )
            finally:
                connections.close_all()  # one of them may be what failed
            self.stopping.wait(RESTART_PAUSE)
        return None
