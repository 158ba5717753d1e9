"""The requests that a node answers: status, metrics, its log, its threads, and changes made by a leader.

A client sends a request name, with arguments as plain data. A request may run on any thread, and only "metrics",
"reach" and "readiness" wait for other hosts.
A membership change continues after the response, and the change's progress is shown in the status.
Changes raise NotInLog (such as NotLeader or ConfigurationChangeRefused) or InvalidEntry.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import sys
import threading
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import msgspec
from django.db import connections
from msgspec.structs import replace

from raftlog.apply.administration import administration_of
from raftlog.backends.sqlite3.schema.modules import REQUEST as MODULES
from raftlog.exceptions.proposals import ConfigurationChangeRefused
from raftlog.exceptions.storage import LogCompacted, LogTruncated
from raftlog.node.metrics import exposition
from raftlog.node.node import Node
from raftlog.node.readiness import HOST_CONDITION, NotReadyReason
from raftlog.node.shared_trouble import HostCondition
from raftlog.operations.ask import fetch_status
from raftlog.operations.inspection.committed_log import CONTAINS_ENTRY, DESCRIBE_ENTRY, CommittedLog, LogPosition
from raftlog.operations.status import call_durations, reach
from raftlog.operations.status.report import ClusterReport, NodeStatus
from raftlog.operations.status.status import collect
from raftlog.raft.consensus.configuration import configuration_from_data
from raftlog.raft.log.filesystem import SECTOR_BYTES
from raftlog.raft.server.component import request

MAX_READ_BYTES: Final = 4 << 20  # payload bytes per response; a larger entry is sent on its own
MAX_FRAMES: Final = 60  # of a stack
MAX_NAME: Final = 200  # characters
PEER_TIMEOUT: Final = 1.0  # seconds for a peer to connect, and to send its status


class NodeRequests:
    """Requests about the node as a whole. The node's components answer the others (see raft/server/component.py)."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._server = node.service
        self._state = node.service.state

    # The node

    def status(self) -> NodeStatus:
        return replace(self._node.status(), disk=disk_usage(self._node.settings.data_dir))

    @request("status")
    def _status(self, arguments: dict[str, Any]) -> Any:
        return msgspec.to_builtins(self.status())

    def not_ready_reasons(self) -> list[NotReadyReason]:
        node = self._node
        node.readiness.compare_disks()
        reasons = node.readiness.not_ready_reasons(node.status())
        return reasons + (node.web_server.not_ready_reasons() if node.web_server else [])

    @request("readiness")
    def _readiness(self, arguments: dict[str, Any]) -> list[str]:
        return [each.text for each in self.not_ready_reasons()]

    @request(HOST_CONDITION)
    def _host_condition(self, arguments: dict[str, Any]) -> HostCondition:
        return self._node.readiness.host_condition(self._node.status())

    @request("metrics")
    def metrics(self, arguments: dict[str, Any]) -> str:
        stages = self._state.measures.as_data()
        with self._state.monitor:
            calls = self._state.proposals.calls.measures.as_data()
        node = self._node
        return exposition(
            self.status(), self.report(), stages, calls, node.counts(), node.refusals.as_data(), node.activity
        )

    @request(call_durations.REQUEST)
    def _call_durations(self, arguments: dict[str, Any]) -> Any:
        with self._state.monitor:
            return self._state.proposals.calls.measures.as_data()["durations"]

    def report(self) -> ClusterReport:
        """Report on all members. Takes up to twice PEER_TIMEOUT if one does not respond."""
        settings = self._node.settings

        def ask(target: str | None) -> NodeStatus:
            return self.status() if target is None else fetch_status(settings, target, timeout=PEER_TIMEOUT)

        return collect(settings, ask, PEER_TIMEOUT)

    @request(reach.REQUEST)
    def _reach(self, arguments: dict[str, Any]) -> reach.Errors:
        """Try a new connection to each other member, for up to "timeout" seconds."""
        node = self._node
        peers = set(self._state.raft.configuration.servers) - {node.settings.node_id}
        addresses = {peer: node.peer_addresses.of(peer) for peer in sorted(peers)}
        return reach.try_peers(node.settings, addresses, float(arguments["timeout"]))

    @request(MODULES)
    def _modules(self, arguments: dict[str, Any]) -> list[str]:
        connection = connections[self._node.settings.database]
        with contextlib.closing(connection):
            return administration_of(connection).modules()

    @request("threads")
    def _threads(self, arguments: dict[str, Any]) -> list[dict[str, Any]]:
        """List the threads of the process, the node's own first. Include their stacks if "stacks" is true."""
        monotonic = self._state.monitor.monotonic()
        known = {thread.name: thread for thread in self._node.threads()}
        frames = sys._current_frames() if arguments.get("stacks") else {}
        threads: list[tuple[str, int | None, int | None]] = [
            (t.name, t.ident, t.native_id) for t in threading.enumerate()
        ]
        threads += [(ended, None, None) for ended in known.keys() - {name for name, _, _ in threads}]
        found: list[dict[str, Any]] = [
            {
                "name": name,
                "doing": known[name].doing if name in known else "",
                "seconds": round(max(0.0, monotonic - known[name].since), 3) if name in known and ident else None,
                "native_id": native_id,
                "stack": _stack(frames[ident]) if ident in frames else [],
            }
            for name, ident, native_id in threads
        ]
        return sorted(found, key=lambda thread: (not thread["doing"], thread["name"]))

    # The log

    @request(DESCRIBE_ENTRY)
    def _describe_entry(self, arguments: dict[str, Any]) -> Any:
        return msgspec.to_builtins(self._node.describe(int(arguments["index"])))

    @request(CONTAINS_ENTRY)
    def _contains_entry(self, arguments: dict[str, Any]) -> bool | None:
        return CommittedLog(self._node.service).contains(LogPosition(*arguments["position"]))

    @request("log_read")
    def _log_read(self, arguments: dict[str, Any]) -> dict[str, Any]:
        """Return the log's bounds and a "batch" of entries between "first" and "last", which may be partial or None."""
        state, first, last = self._state, int(arguments["first"]), int(arguments["last"])
        with state.monitor:
            log = state.raft.log
            answer = {
                "first_index": log.first_index,
                "last_index": log.stable_index,
                "commit_index": state.raft.commit_index,
                "last_applied": state.raft.last_applied,
            }
            first, last = max(first, log.first_index), min(last, log.stable_index)
            batch = log.slice(first, last, MAX_READ_BYTES) if first <= last else None
        if first <= last and not batch:
            with contextlib.suppress(LogCompacted, LogTruncated):
                # The store decodes as many bytes as it may return, even if they are beyond `last`.
                batch = state.log_store.read(first, last, min(MAX_READ_BYTES, (last - first + 1) * SECTOR_BYTES))
        return answer | {"batch": batch}

    @request("is_being_applied")
    def _is_being_applied(self, arguments: dict[str, Any]) -> bool:
        return self._server.is_being_applied(arguments["key"])

    def cluster_time(self, client: object, arguments: dict[str, Any], done: Callable[[Any], None]) -> None:
        """A deferred request, so that a transaction does not wait behind the slow requests of the thread pool."""
        done(self._state.cluster_time())

    def read_index(self, client: object, arguments: dict[str, Any], done: Callable[[Any], None]) -> None:
        """A deferred request: `done` is called later, once the leader has confirmed the index."""
        self._server.read_here(
            float(arguments.get("timeout", 5.0)),
            lambda index, reason: done({"index": index, "reason": reason}),
            accepts_lease=bool(arguments.get("accepts_lease")),
            is_for_primary=bool(arguments.get("is_for_primary")),
        )

    # Changes by the leader

    @request("change_members")
    def _change_members(self, arguments: dict[str, Any]) -> dict[str, int]:
        """Change from the configuration at index "based_on" to "target". Return the "index" of the first entry."""
        target = configuration_from_data(arguments["target"])
        entry = self._state.call_locked(
            lambda raft, now: raft.change_configuration(target, int(arguments["based_on"]), now)
        )
        return {"index": entry.index}

    @request("abandon_change")
    def _abandon_change(self, arguments: dict[str, Any]) -> dict[str, Any]:
        self._state.call_locked(lambda raft, now: raft.abandon_change(now))
        return {}

    @request("set_time_back")
    def _set_time_back(self, arguments: dict[str, Any]) -> dict[str, int]:
        """Return the log time "before" and the correction ("by", 0 if the time was correct), in microseconds."""
        return self._state.call_locked(
            lambda raft, now: {"before": raft.log.last_log_time, "by": raft.set_log_time_back(now)}
        )

    @request("transfer")
    def _transfer(self, arguments: dict[str, Any]) -> dict[str, str]:
        """Transfer leadership "to" a voter (by default the best successor). "asked_by" names a person, for display."""
        to = str(arguments.get("to", "")) or self._server.best_successor()
        if not to:
            raise ConfigurationChangeRefused(
                "no other voter is connected that could lead; run `manage.py raft status` to see why"
            )
        asked_by = str(arguments.get("asked_by", ""))[:MAX_NAME]
        reason = f"asked for by {asked_by}" if asked_by else ""
        try:
            self._state.call_locked(lambda raft, now: raft.transfer_leadership(to, now, reason))
        except ValueError as error:
            raise ConfigurationChangeRefused(str(error)) from error
        return {"to": to}


def disk_usage(directory: Path) -> dict[str, int]:
    """Return the bytes used by the directory's files, the bytes available to this user, and the size of the disk."""
    taken = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):  # sealed, compacted or replaced in the meantime
                taken += os.lstat(os.path.join(parent, name)).st_blocks * 512
    disk = shutil.disk_usage(directory)
    return {"taken": taken, "free": disk.free, "total": disk.total}


def _stack(frame: Any) -> list[str]:
    """The calls that led to `frame`, the innermost last."""
    summary = traceback.extract_stack(frame)[-MAX_FRAMES:]
    return [f"{each.filename}:{each.lineno} {each.name}: {each.line or ''}".rstrip(": ") for each in summary]
