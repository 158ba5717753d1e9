"""Reads from the database what the leader's scheduler would report, for a single member without `raft run`."""

from contextlib import closing
from functools import partial
from math import inf
from typing import NamedTuple

from django.db import Error, connections
from django.template.defaultfilters import pluralize

from raftlog.apply.introspection import has_table
from raftlog.apply.metadata.tables import ScheduledCall
from raftlog.commands.registry import registry
from raftlog.commands.scheduling import periodic, schedule_table
from raftlog.commands.scheduling.scheduled_states import count_states, last_failed_at
from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.recovery.cluster_ids import DRILL_NOTICE, is_drill
from raftlog.operations.status.conditions import describe_condition
from raftlog.operations.status.diagnosis import of_cluster_warnings
from raftlog.operations.status.migrations import UNREADABLE, applied_migrations
from raftlog.operations.status.report import NodeStatus
from raftlog.operations.status.scheduled import paused_schedules, scheduled_warnings
from raftlog.operations.status.sections import Found
from raftlog.raft.log.runserver_lock import is_runserver_running
from raftlog.raft.server.problems import Problem, WarningCode
from raftlog.raft.server.threads import in_background
from raftlog.utils import clock
from raftlog.utils.redaction import error_without_values
from raftlog.utils.staleness import local_reads


class Scheduled(NamedTuple):
    conditions: list[Found]
    paused_schedules: list[str]


def inspect(settings: Settings, status: NodeStatus, timeout: float) -> Scheduled:
    """Return the conditions of the scheduled calls and the paused schedules, as read from the database.

    Blocks for `timeout` seconds at most. `status` is the result of status_without_node().
    """
    if is_drill(status.cluster_id):
        return Scheduled(of_cluster_warnings([Problem(WarningCode.DRILL, DRILL_NOTICE)]), [])
    if not status.last_index:
        return Scheduled([], [])
    now = max(clock.wall_microseconds(), status.log_time)
    try:
        # The caller's thread may be in a transaction, or run an event loop.
        return in_background("reads-calls", partial(_read, settings, now)).result(timeout)
    except TimeoutError:
        reason = "the database does not answer in time"
    except (Error, RaftlogError, *UNREADABLE) as error:
        reason = error_without_values(f"{type(error).__name__}: {error}")
    return Scheduled([describe_condition("calls_unknown", detail=reason)], [])


def _read(settings: Settings, now: int) -> Scheduled:
    alias = settings.database
    with local_reads(), closing(connections[alias]) as connection:
        # Unlike Django's connection, the first test does not create a missing database.
        if not (applied_migrations(alias) and has_table(connection, ScheduledCall._meta.db_table)):
            return Scheduled([], [])
        counts = count_states(alias, now)
        failed_at = last_failed_at(alias)
        states = periodic.states(periodic.read_records(alias), now)
        has_waiting_calls = schedule_table.next_time(alias) < inf
    paused = paused_schedules(states)
    conditions = of_cluster_warnings(scheduled_warnings(counts, failed_at, states))
    waiting = ["the waiting scheduled calls"] if has_waiting_calls else []
    if commands := sorted(registry.schedules().keys() - paused):
        waiting.append(f"the schedule{pluralize(commands)} of {', '.join(commands)}")
    if waiting and not is_runserver_running(settings.data_dir):
        detail = " or ".join(waiting)
        conditions.append(describe_condition("nothing_runs_calls", member=settings.node_id, detail=detail))
    return Scheduled(conditions, paused)
