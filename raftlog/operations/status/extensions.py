"""What the optional parts add to the report of `raft status` (parts.py)."""

from collections.abc import Iterable, Mapping
from typing import Any, Final, Protocol

from raftlog.conf import Settings, current_settings
from raftlog.operations.status.conditions import CONDITIONS, Condition
from raftlog.operations.status.report import ClusterReport
from raftlog.operations.status.sections import Found
from raftlog.parts import ExtensionPoint


class StatusModule(Protocol):
    @property
    def CONDITIONS(self) -> Mapping[str, Condition]: ...

    def conditions(self, report: ClusterReport, settings: Settings) -> Iterable[Found]: ...


class SummaryModule(Protocol):
    def summary(self, report: ClusterReport) -> dict[str, dict[str, Any]]:
        """Return the part's item of `report.parts`, from what the members have reported."""

    def sentences(self, report: ClusterReport, now: float) -> Iterable[str]:
        """Return the status's sentences about the part's item of `report.parts`. `now` is a Unix time."""


PART_STATUS: Final = ExtensionPoint[StatusModule]("status")
PART_SUMMARY: Final = ExtensionPoint[SummaryModule]("summary")


def declaration_of(name: str, report: ClusterReport) -> Condition:
    """Return the condition of this name, from the core or a part. An unknown one has the defaults."""
    if name in CONDITIONS:
        return CONDITIONS[name]
    modules = PART_STATUS.modules(current_settings(), reported=reported_parts(report))
    return next((module.CONDITIONS[name] for module in modules if name in module.CONDITIONS), Condition(""))


def reported_parts(report: ClusterReport) -> set[str]:
    """Return the names of the parts on which any member reports."""
    return set(report.parts).union(*(row.parts for row in report.members))
