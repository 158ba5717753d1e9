"""The proposer of this process, and what happens to it around a fork."""

import atexit
import threading

from raftlog.client.this_process import current_node
from raftlog.client.waits import ReportWaits, reporter
from raftlog.commands.running.hooks import hook_threads
from raftlog.conf import current_settings, forget_settings
from raftlog.node.host_proposer import HostProposer
from raftlog.raft.server.ports import Proposer
from raftlog.utils import forks

_host: HostProposer | None = None  # created by the first local_proposer() call in this process
_guard = threading.Lock()  # guards the creation of _host
_may_become_node = True  # see use_only_raft_run()


def use_only_raft_run() -> None:
    """Keep this process from ever acting as the node, because it is a child of `raft run`.

    Call this before any query.
    """
    global _may_become_node
    _may_become_node = False
    if _host is not None:
        _host.may_become_node = False


def local_proposer() -> Proposer:
    """Return this process's proposer: its own node under `raft run`, and a HostProposer otherwise."""
    global _host
    current = current_node()
    if current is not None:
        reporter.has_node = lambda: True
        reporter.send = lambda report: current.activity.receive(ReportWaits(report))
        service: Proposer = current.service
        return service
    with _guard:
        if _host is None:
            forget_settings()  # `raft run --temporary` may have chosen this host's identity since the process started
            _host = HostProposer(current_settings())
            _host.may_become_node = _may_become_node
            reporter.has_node, reporter.send = _host.has_raft_run, _host.report_waits
            if reporter.current:  # the process's first wait has begun before the reporter knew of a node
                reporter.start()
            atexit.register(_host.leave)
            atexit.register(_report_at_exit)
            atexit.register(hook_threads.wait, _host.settings.proposal_timeout)  # this runs first: hooks need the node
            forks.using_node.stoppers.append(_host.stop_threads)
        return _host


def _report_at_exit() -> None:
    if _host is not None and _host.has_raft_run() and not _host.may_block():
        reporter.report()


def _before_fork() -> None:
    _guard.acquire()  # without a host the guard stays held, so that a first write cannot start the node during the fork
    if _host is not None:
        _guard.release()
        _host.before_fork()


def _after_fork() -> None:
    if _host is None:
        _guard.release()
    else:
        _host.after_fork()


def _forked() -> None:
    global _guard
    _guard = threading.Lock()
    if _host is not None:
        _host._start_over()


forks.pauses[forks.NODE] = forks.Pause(_before_fork, _after_fork)
forks.in_child(_forked)
