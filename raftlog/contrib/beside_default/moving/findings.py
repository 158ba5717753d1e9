"""Collects all that the user must know before a move, as lines of text and for `--json`."""

import shlex
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any

from django.core.management.base import CommandError
from django.db import DEFAULT_DB_ALIAS, connections

from raftlog.contrib.beside_default.moving.consequences import engine_changes, waiting_calls
from raftlog.contrib.beside_default.moving.location import MoveDirection
from raftlog.contrib.beside_default.moving.losses import Loss, find_losses
from raftlog.contrib.beside_default.moving.plan import Plan
from raftlog.contrib.beside_default.moving.refusals import ENGINES


@dataclass
class Findings:
    refusals: list[str] = field(default_factory=list)  # the essential losses that the user has not accepted
    warnings: list[str] = field(default_factory=list)  # all else
    left_behind: list[dict[str, Any]] = field(default_factory=list)
    engine_changes: dict[str, list[str]] = field(default_factory=dict)  # by the alias of the target
    scheduled_calls: dict[str, int] = field(default_factory=dict)  # by command

    def as_json(self) -> dict[str, Any]:
        return {
            "left_behind": self.left_behind,
            "engine_changes": self.engine_changes,
            "scheduled_calls": self.scheduled_calls,
        }


def collect_findings(plans: list[Plan], accepted: Collection[str]) -> Findings:
    """Examine the plans. `accepted` are the labels of --leave-behind. Raises CommandError for an unknown one."""
    findings, labels = Findings(), set()
    if connections[DEFAULT_DB_ALIAS].vendor not in ENGINES:
        return findings
    for plan in plans:
        for loss in find_losses(plan.direction, [move.model for move in plan.moves]):
            labels.add(loss.label)
            _add_loss(findings, plan.direction, loss, is_accepted=loss.label in accepted)
        _add_engine_changes(findings, plan.direction)
        _add_calls(findings, plan.direction)
    if plans and (unknown := sorted(set(accepted) - labels)):
        raise CommandError(
            f"--leave-behind names {unknown[0]}, but only these would stay behind: "
            f"{', '.join(sorted(labels)) or 'none'}. Correct or remove that name."
        )
    if findings.refusals:
        findings.refusals.append(
            "Run such SQL with `connections[ALIAS].cursor().execute()` in `manage.py shell`, because `dbshell` cannot "
            "write to the replicated database. Then run this command again."
        )
    return findings


def _add_loss(findings: Findings, direction: MoveDirection, loss: Loss, *, is_accepted: bool) -> None:
    lines = [f"{loss.problem} {loss.advice}", *_indented(loss.create_sql)]
    if loss.is_essential and not is_accepted:
        option = f"  To move without it, pass --leave-behind {shlex.quote(loss.label)}"
        lines.append(f"{option} or run this in {direction.source.alias!r}:" if loss.drop_sql else option)
        findings.refusals.append("\n".join([*lines, *_indented(loss.drop_sql)]))
        return
    findings.warnings.append("\n".join(lines))
    findings.left_behind.append(
        {"name": loss.label, "problem": loss.problem, "advice": loss.advice, "sql": list(loss.create_sql)}
    )


def _indented(statements: Iterable[str]) -> Iterator[str]:
    # Only the first line is indented, because spaces could change a string in a function's body.
    return (f"    {sql};" for sql in statements)


def _add_engine_changes(findings: Findings, direction: MoveDirection) -> None:
    if changes := engine_changes(direction):
        source, target = (connections[database.alias] for database in direction)
        heading = f"The rows move from {source.display_name} to {target.display_name}, so some queries change results:"
        lines = [heading, *(f"  - {change}" for change in changes)]
        findings.warnings.append("\n".join([*lines, "  To avoid that, use the same engine for both databases."]))
        findings.engine_changes[target.alias] = list(changes)


def _add_calls(findings: Findings, direction: MoveDirection) -> None:
    if calls := waiting_calls(direction):
        counts = ", ".join(f"{command} ({count:,})" for command, count in calls.items())
        findings.warnings.append(
            f"These scheduled calls stay in {direction.source.alias!r}: {counts}. A call that writes to a moved model "
            "will fail, and none runs once you remove raftlog. Let them run first, or cancel them and do their work in "
            "another way. `manage.py raft scheduled` lists them."
        )
        findings.scheduled_calls = calls
