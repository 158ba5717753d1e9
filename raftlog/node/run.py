"""The process that `raft run` makes: the node and Daphne, from the settings to the exit code."""

from __future__ import annotations

import contextlib
import logging
import signal
import socket
import threading
from collections.abc import Callable, Mapping
from typing import Any

from django.db import connections

from raftlog import signals
from raftlog.client.this_process import set_current_node
from raftlog.cluster.ask import made_certificates
from raftlog.conf import Settings
from raftlog.exceptions import DirectoryInUse, TransportError
from raftlog.log_fields import log_fields
from raftlog.node.allocator import use_few_heaps
from raftlog.node.live import Live
from raftlog.node.node import STOP_TIMEOUT, Node, max_message_bytes, vendor_of
from raftlog.node.requests import NodeRequests
from raftlog.runtime import clock
from raftlog.runtime.component import Request, requests_of
from raftlog.storage.access import share_socket
from raftlog.storage.data_directory import LastEnd, forget_last_end, write_last_end
from raftlog.transport.certificates import HOW_TO_MAKE, TlsFiles
from raftlog.transport.client_write_locks import ClientWriteLocks
from raftlog.transport.consumers import raft_application
from raftlog.transport.local import LocalServer
from raftlog.transport.project_loop import ProjectLoop
from raftlog.transport.service import Inbound

logger = logging.getLogger("raftlog.node")

TAKE_OVER_TIMEOUT = 15.0  # seconds that `raft run` waits for a process that is the node for a moment
REMOVED = 3  # exit code of a node that was removed from its cluster


def run_node(
    settings: Settings,
    asgi_application: Any,
    requests: Mapping[str, Request],
    *,
    on_ready: Callable[[], None],
    on_waiting: Callable[[str], None],
) -> int:
    """Run the node and Daphne until SIGTERM or SIGINT, or until a thread dies. Call it in the main thread.

    `requests` are answered beside those of every node. If another process must first let go of the folder, `on_waiting`
    gets a text that says so. Returns the exit code: 0 stopped as asked, 2 stopped by itself, 3 removed from the
    cluster. Raises StorageError, TransportError or OSError if the node cannot start.
    """
    from raftlog.client.follow import follow_changes

    use_few_heaps()
    # This import is slow. It comes before the start, so that the node listens soon after its peers hear from it.
    from raftlog.transport.daphne import DaphneServer

    node = Node(settings, keeps_backups=settings.state_machine == "database")
    start_when_free(node, on_waiting)
    set_current_node(node)
    host, port = settings.bind
    write_locks = ClientWriteLocks(node.service)
    answers = NodeRequests(node)
    live = Live(settings.cluster, answers.report, node.service.state)
    node.history.on_event = live.wake

    inbound = Inbound(
        node.service,
        node.identity,
        allow_peer=node.service.knows,
        admit=node.peer_addresses.admit,
        on_hello=node.was_connected,
        refusals=node.refusals,
        max_message_bytes=max_message_bytes(settings),
        max_waiting_proposals=settings.max_waiting_proposals,
        requests=node.requests() | requests_of(answers) | requests_of(live) | dict(requests),
        deferred_requests={"read_index": answers.read_index} | write_locks.deferred(),
        client_gone=write_locks.gone,
    )
    local = LocalServer(inbound, str(settings.socket_path))
    project = ProjectLoop(asgi_application)
    daphne = DaphneServer(
        raft_application(inbound, project),
        host,
        port,
        tls=server_tls(settings) if settings.uses_tls else None,
        on_listening=lambda addresses: _start_serving(settings, local, on_ready),
        background=lambda: project.run(live.run()),  # an in-memory channel layer only works within one loop
    )
    if signals.rows_changed.has_listeners():
        follow_changes()
    stopping = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stopping.set())
    stopper = threading.Thread(
        target=_stop_when_asked, args=(node, daphne.stop, stopping), name="raftlog-stop", daemon=True
    )
    stopper.start()
    try:
        local.listen()
        daphne.run()
    finally:
        stopping.set()
        stopper.join(STOP_TIMEOUT + 1)
        local.close()
        inbound.close()
        set_current_node(None)
    if node.failed.is_set():
        keep_last_end(settings, "ended", node.failure)
        logger.critical(
            "the node has stopped: %s. `manage.py raft status` on this host says what to do",
            node.failure,
            extra=log_fields("node_stopped", node=settings.node_id, reason=node.failure),
        )
        return 2
    if node.removed.is_set():
        keep_last_end(settings, "removed", "it was removed from the cluster")
        logger.warning(
            "%s has stopped: it was removed from the cluster. "
            "`manage.py raft status` on this host says how to add it again",
            settings.node_id,
            extra=log_fields("node_stopped", node=settings.node_id, reason="removed"),
        )
        return REMOVED
    return 0


def server_tls(settings: Settings) -> TlsFiles:
    """The files for wss:// and https. Raises TransportError if there is no certificate.

    Clients need a certificate only if TLS_CA is set. Members prove their identity by the handshake.
    """
    if made := made_certificates(settings):
        return TlsFiles(str(made.certificate), str(made.key))
    if settings.tls_certificate is None or settings.tls_key is None:
        raise TransportError(f"{settings.address} needs a certificate: {HOW_TO_MAKE}")
    return TlsFiles(str(settings.tls_certificate), str(settings.tls_key), str(settings.tls_ca or ""))


def _start_serving(settings: Settings, local: LocalServer, on_ready: Callable[[], None]) -> None:
    local.start()
    name = str(connections[settings.database].settings_dict["NAME"]) if vendor_of(settings) == "sqlite" else ""
    share_socket(settings.socket_path, "" if name.startswith("file:") else name)
    forget_last_end(settings.data_dir)
    on_ready()


def keep_last_end(settings: Settings, condition: str, reason: str) -> None:
    """For `raft status` on this host: why its node does not run (see storage/data_directory.py)."""
    with contextlib.suppress(OSError):  # the disk may be the reason. Then the log file has it.
        write_last_end(settings.data_dir, LastEnd(condition, reason, clock.wall_microseconds()))


def start_when_free(node: Node, on_waiting: Callable[[str], None]) -> None:
    """Start the node once a process that is the node for a moment (one_voter.py) has let go. Raises as Node.start().

    Raises DirectoryInUse at once if the process is another `raft run`, which does not let go.
    """
    deadline = clock.monotonic() + TAKE_OVER_TIMEOUT

    def goes_on(in_use: DirectoryInUse, attempt: int) -> bool:
        if is_listening(node.settings) or clock.monotonic() >= deadline:
            raise in_use
        if attempt == 1:
            on_waiting(f"{in_use}; waiting until it lets go")
        return True

    node.start_or_wait(goes_on)


def is_listening(settings: Settings) -> bool:
    """Whether a node of `raft run` serves this host's socket."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        try:
            probe.connect(str(settings.socket_path))
        except OSError:
            return False
    return True


def _stop_when_asked(node: Node, then: Callable[[], None], stopping: threading.Event) -> None:
    """Body of the thread raftlog-stop: wait for a signal, a failure or the removal, and stop everything."""
    while not stopping.wait(0.2):
        if node.failed.is_set() or node.removed.is_set():
            break
    try:
        node.stop()  # a service that waits for a proposal is answered
    finally:
        then()
