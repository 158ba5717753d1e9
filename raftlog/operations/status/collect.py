"""Asks every member for its status, for `raft status` and the admin. summary.py judges the answers."""

import dataclasses
from collections.abc import Callable
from concurrent.futures import Future, wait
from functools import partial
from typing import Final

from msgspec.structs import replace

from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.recovery.cluster_ids import is_drill
from raftlog.operations.status.conditions import (
    HAS_LEADER,
    steps_for_temporary_learner,
)
from raftlog.operations.status.diagnosis import (
    shows_process,
)
from raftlog.operations.status.reach import Probe
from raftlog.operations.status.report import (
    ClusterReport,
    MemberStatus,
    NodeStatus,
)
from raftlog.operations.status.sections import ConfigurationStatus
from raftlog.operations.status.summary import StatusAnswer, newest_members, summarize
from raftlog.operations.status.without_node import runs_without_node, status_without_node
from raftlog.operations.status.witness import is_timeout
from raftlog.raft.log.data_directory import read_last_end
from raftlog.raft.server.threads import in_background
from raftlog.raft.transport.connection_failures import ConnectionFailure, FailureCause, failure_of
from raftlog.utils import clock, hints

# Only collect() reads the log's files and the database.
lazy from raftlog.operations.recovery import survivors
lazy from raftlog.operations.status import own_tables, scheduled_without_node

LOCAL_TIMEOUT: Final = 0.5  # seconds to wait for the local node's member list before reading its data directory

# (address of a member or None for the local node) -> its status. Raises RaftlogError, OSError.
type Ask = Callable[[str | None], NodeStatus]


def collect(settings: Settings, ask: Ask, timeout: float = 2.0, probe: Probe | None = None) -> ClusterReport:
    """Query all members in parallel threads and return the report. Blocks; callable from any thread.

    `timeout` is how many seconds `ask` waits for a connection, and again for a response. collect() takes little longer.
    With `probe`, collect() then finds out which nodes can reach which (reach.py), which can take as long again.
    """
    here, deadline = settings.node_id, clock.monotonic() + 2 * timeout + LOCAL_TIMEOUT
    end = partial(_end, deadline)

    def begin(node_id: str, address: str | None) -> Future[StatusAnswer]:
        return in_background(f"asks-{node_id}", partial(_ask, ask, node_id, address))

    asked = begin(here, None)
    table_check = own_tables.begin_check(settings.database)
    wait([asked], LOCAL_TIMEOUT)
    own = asked.result().status if asked.done() else None
    known = own if own and own.members else in_directory(settings)
    if is_drill(known.cluster_id):
        # MEMBERS may list production's hosts, which must not be told to join the drill.
        settings = dataclasses.replace(settings, members={})
    answers = {here: asked.result()} if own else {}
    # This host's member list may be stale, so a second round queries members that only the others know about.
    for _ in range(2):
        addresses = _addresses(settings, newest_members(answers, known))
        under_way = {
            node_id: [begin(node_id, address) for address in each]
            for node_id, each in addresses.items()
            if node_id not in answers
        }
        answers |= {node_id: _best([end(question) for question in each]) for node_id, each in under_way.items()}
    if end(asked).status is not None:
        answers[here] = end(asked)
    elif last_end := read_last_end(settings.data_dir):
        owner = known.node_id or here  # the settings may belong to another host
        silent = answers.get(owner, StatusAnswer(None, None, settings.address))
        answers[owner] = silent._replace(last_end=(last_end.condition, last_end.reason))
    # The first answers are from before the wait, which a leader that has just died does not outlast (witness.py).
    if (
        any(is_timeout(each.error) for each in answers.values())
        and summarize(answers, here, known, settings).witness_id
    ):
        end = partial(_end, clock.monotonic() + LOCAL_TIMEOUT)
        again = {node_id: begin(node_id, each.address or None) for node_id, each in answers.items() if each.status}
        answers |= {node_id: answer for node_id, question in again.items() if (answer := end(question)).status}
    if probe is not None:
        found = probe({node_id: answer.address or None for node_id, answer in answers.items() if answer.status})
        answers = {node_id: answer._replace(reaches=found.get(node_id)) for node_id, answer in answers.items()}
    report = summarize(answers, here, known, settings)
    if report.runs_in_clients and runs_without_node(settings):
        _describe_from_directory(report, settings, timeout)
    own_tables.add_condition(report, table_check, timeout)
    _adapt_steps(report, settings)
    return report


def _adapt_steps(report: ClusterReport, settings: Settings) -> None:
    """Rewrite the commands in the report's conditions for a temporary learner or a playground.

    Both need other commands than those that the conditions name.
    """
    for condition in report.conditions:
        if settings.is_temporary and condition.node_id == settings.node_id:
            condition.steps = steps_for_temporary_learner(condition.steps)
        condition.text = hints.for_playground(condition.text, condition.node_id)
        condition.advice = hints.for_playground(condition.advice, condition.node_id)
        for step in condition.steps:
            step["run"] = hints.for_playground(step["run"], step["on"])


def _describe_from_directory(report: ClusterReport, settings: Settings, timeout: float) -> None:
    """Fill in the report from the data directory, for a single member that runs without a node process.

    Such a member is not down, unless a condition says that something is wrong.
    """
    try:
        status = status_without_node(settings)
    except survivors.SurvivorError:
        return
    is_down = bool(report.conditions)
    scheduled = scheduled_without_node.inspect(settings, status, timeout)
    report.conditions += scheduled.conditions
    report.paused_schedules = scheduled.paused_schedules
    if is_down:
        return
    [row] = [row for row in report.members if row.node_id == report.here]
    row.up, row.error, row.role, row.kind, row.address = True, None, status.role, "voter", settings.address
    row.current_term, row.commit_index = status.current_term, status.commit_index
    report.leader_id, report.term, report.commit_index = status.node_id, status.current_term, status.commit_index
    report.voters_up, report.majority, report.can_write, report.exit_code = 1, True, True, HAS_LEADER


def in_directory(settings: Settings) -> NodeStatus:
    """Return the members recorded in this host's log as a node's status, which is empty if there are none."""
    try:
        survivor = survivors.read_directory(settings.data_dir)
    except survivors.SurvivorError:
        return NodeStatus()
    configuration = survivor.configuration
    members = {
        node_id: MemberStatus(
            address=each.address,
            incarnation=each.incarnation,
            priority=each.priority,
            voter=configuration.is_voter(node_id),
        )
        for node_id, each in configuration.servers.items()
    }
    if not members:
        return NodeStatus()
    data = ConfigurationStatus.of(configuration)
    return NodeStatus(
        node_id=survivor.node_id, cluster_id=configuration.cluster_id, members=members, configuration=data
    )


def _addresses(settings: Settings, known: NodeStatus) -> dict[str, list[str]]:
    """Return each member's possible addresses: where it was last found, then from the log, then from the settings."""
    members = dict.fromkeys(settings.members, MemberStatus()) | known.members
    hints = {node_id: [each.found_at, each.address, settings.members.get(node_id)] for node_id, each in members.items()}
    return {node_id: list(dict.fromkeys(filter(None, each))) for node_id, each in hints.items()}


def _end(deadline: float, question: Future[StatusAnswer]) -> StatusAnswer:
    try:
        return question.result(max(0.0, deadline - clock.monotonic()))
    except TimeoutError:
        return StatusAnswer(None, ConnectionFailure(FailureCause.HANGS, "no answer in time"))


def _best(answers: list[StatusAnswer]) -> StatusAnswer:
    """Pick the best response from a member's several addresses: a status, or else an error that a process caused."""
    return max(answers, key=lambda answer: (answer.status is not None, shows_process(answer.error)))


def _ask(ask: Ask, node_id: str, address: str | None) -> StatusAnswer:
    try:
        status = ask(address)
    except (RaftlogError, OSError) as error:
        return StatusAnswer(None, failure_of(error), address or "")
    if status.node_id not in ("", node_id):
        return StatusAnswer(None, ConnectionFailure(FailureCause.WRONG_NODE, f"node {status.node_id}"), address or "")
    return StatusAnswer(replace(status, node_id=node_id), None, address or "")
