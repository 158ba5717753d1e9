"""`runserver` without `raft run`: it runs the scheduled calls of a single member, and says that several need a node.

The serving process acts as the node only while it needs one (host_proposer.py), so that other management commands can
have the data directory. A thread therefore polls the table, and starts the node when a call is due. The autoreloader
replaces the whole process, so calls run the edited code.
"""

import atexit
import logging
import sys
import threading
from contextlib import closing
from math import inf
from typing import Final

from django.core.management.color import color_style
from django.db import Error, connections

from raftlog.apply.introspection import has_table
from raftlog.apply.metadata.tables import ScheduledCall
from raftlog.client.node_log import log_for
from raftlog.commands.registry import registry
from raftlog.commands.scheduling import periodic, schedule_table
from raftlog.conf import current_settings
from raftlog.django_internals.handlers import stop_logging_queries
from raftlog.exceptions import RaftlogError
from raftlog.node.host_proposer import IDLE_TIME, HostProposer
from raftlog.node.local_proposer import local_proposer
from raftlog.operations.ask import is_listening
from raftlog.raft.log.markers import ALONE, is_marked
from raftlog.raft.log.runserver_lock import RunserverLock
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields
from raftlog.utils.redaction import error_without_values
from raftlog.utils.staleness import local_reads

logger = logging.getLogger("raftlog.commands")

POLL_INTERVAL: Final = 1.0  # seconds between two queries at most, because other processes schedule calls too


def require_node() -> None:
    """Say if this host has other members but no node, and let queries fail at once instead of waiting for one."""
    host = None if log_for(current_settings().database).is_inline else local_proposer()
    if not isinstance(host, HostProposer):
        return
    host.waits_for_raft_run = False
    if not (host.is_alone() or is_listening(host.settings)):
        text = (
            "This host has other members, but no node is running, so queries of the replicated database will fail. "
            "Start `manage.py raft run`. To develop on one host, leave RAFTLOG['MEMBERS'] out, and use another "
            "DATA_DIR and database."
        )
        sys.stderr.write(color_style().ERROR(text) + "\n")


def run_scheduled_calls() -> None:
    """Run calls when they are due, until this process exits. Does nothing for the database of `testserver`."""
    if log_for(current_settings().database).is_inline:
        return
    host = local_proposer()
    if not isinstance(host, HostProposer) or host.runs_scheduled_calls:
        return
    host.runs_scheduled_calls = True
    host.leave()  # a node that is running already has no scheduler
    exiting = threading.Event()
    atexit.register(exiting.set)
    threading.Thread(target=_poll, args=(host, exiting), name="raftlog-runserver", daemon=True).start()


def _poll(host: HostProposer, exiting: threading.Event) -> None:
    pause, has_warned = 0.0, False
    lock = RunserverLock(host.settings.data_dir)
    while not exiting.wait(pause):
        if is_marked(host.settings.data_dir, ALONE):
            lock.renew()
        try:
            pause = min((_next_time(host) - clock.wall_microseconds()) / 1e6, POLL_INTERVAL)
            if pause <= 0 and not exiting.is_set():
                # Any request starts the node, or keeps it running.
                host.cluster_time(current_settings().proposal_timeout)
                pause = IDLE_TIME / 3
            has_warned = False
        except (Error, RaftlogError) as error:
            if not has_warned:
                reason = error_without_values(f"{type(error).__name__}: {error}")
                text = "cannot run the scheduled calls, retrying: %s. If this continues, run `manage.py raft run`"
                fields = log_fields("commands_held_up", node=host.settings.node_id, reason=reason)
                logger.warning(text, reason, extra=fields)
            pause, has_warned = POLL_INTERVAL, True


def _next_time(host: HostProposer) -> float:
    """Return the time of the earliest call that this process has to run, or inf."""
    if not is_marked(host.settings.data_dir, ALONE) or host.has_raft_run():
        return inf
    # The connection does not stay open, because a developer may drop the database while the server is running.
    with local_reads(), closing(connections[host.settings.database]) as connection:
        stop_logging_queries(connection)  # with DEBUG, polling would flood that log
        if not has_table(connection, ScheduledCall._meta.db_table):
            return inf
        advance_at = periodic.next_time(periodic.read_records(connection.alias), registry.schedules())
        return min(schedule_table.next_time(connection.alias), advance_at)
