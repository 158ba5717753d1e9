"""The conditions of `raft status` that concern the servers and the primary (rule: primary health; parts.py)."""

from collections.abc import Iterator
from functools import partial
from typing import Final

import msgspec

from raftlog.conf import Settings
from raftlog.operations.status.conditions import NO_LEADER, RAFT, Condition, describe_condition
from raftlog.operations.status.report import ClusterReport
from raftlog.operations.status.sections import Found

CONDITIONS: Final = {
    "primary_fails": Condition(
        "is the primary, but {detail}",
        "Fix its database server. Another host takes over by itself if a majority can commit on its server; "
        "this shows why none can:",
        (f"{{node}}$ {RAFT} check-host",),
        is_up=True,
        exit_code=NO_LEADER,
    ),
    "cannot_commit": Condition(
        "cannot commit on the primary, {detail}",
        "Check the network between them, that server's pg_hba.conf, and this host's credentials:",
        (f"{{node}}$ {RAFT} check-host",),
    ),
    "cannot_be_primary": Condition(
        "may not be the primary, because {detail}",
        "It becomes eligible by itself once a majority can commit on its database server.",
        is_up=True,
    ),
    "too_few_locks": Condition(
        "may be unable to restore a backup or a snapshot: {detail}",
        "Set that in postgresql.conf on each host, and restart the PostgreSQL servers one at a time.",
        is_up=True,
    ),
}
describe = partial(describe_condition, catalog=CONDITIONS)


class PostgreSQLStatus(msgspec.Struct, kw_only=True):
    """This part's field of a node's status."""

    # Why the node has handed over the role of the primary, and may not have that role again yet.
    server_failure: str = ""
    # How near a restore would come to the server's limit of locks, if that is too near.
    lock_shortage: str = ""


def conditions(report: ClusterReport, settings: Settings) -> Iterator[Found]:
    for row in report.members:
        status = msgspec.convert(row.parts.get("postgresql", {}), PostgreSQLStatus)
        if status.server_failure:
            yield describe("cannot_be_primary", row.node_id, detail=status.server_failure)
        if status.lock_shortage:
            yield describe("too_few_locks", row.node_id, detail=status.lock_shortage)
    yield from _of_primary(report)


def _of_primary(report: ClusterReport) -> Iterator[Found]:
    """Yield the conditions for hosts that cannot commit on the primary's server.

    If no majority can commit there, the condition names the primary. Otherwise it names each host that cannot.
    """
    if report.primary is None or report.leader_id is None:
        return
    primary = report.primary.node_id
    failures = {row.node_id: row.commit_failure for row in report.members}
    errors = {node_id: failure.text for node_id, failure in failures.items() if failure and failure.server == primary}
    voters = [row.node_id for row in report.members if row.reachable and row.kind in ("voter", "leaving")]
    if errors and len(set(voters) - set(errors)) <= report.voters // 2:
        detail = f"{' and '.join(errors)} cannot commit on its server: {next(iter(errors.values()))}"
        yield describe("primary_fails", primary, detail=detail)
        return
    for node_id, error in errors.items():
        yield describe("cannot_commit", node_id, detail=f"{primary}: {error}")
