"""Finds the processes that multiprocessing starts once and then relies on (docs/reference/patches.md)."""

from multiprocessing import forkserver, resource_tracker

from raftlog.utils.upstream import require

require(forkserver, "_forkserver", "_forkserver_pid")
require(resource_tracker, "_resource_tracker", "_pid")


def helper_pids() -> set[int]:
    """Return the IDs of the fork server and the resource tracker, as far as they have been started."""
    fork_server, tracker = forkserver._forkserver, resource_tracker._resource_tracker
    return {fork_server._forkserver_pid, tracker._pid} - {None}  # type: ignore[attr-defined]
