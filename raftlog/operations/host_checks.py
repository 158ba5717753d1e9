"""The results of `raft check-host`, to which the optional parts add their own (parts.py)."""

from dataclasses import dataclass, field
from typing import Any, Final, Protocol

from raftlog.conf import Settings
from raftlog.parts import ExtensionPoint

OK: Final = "ok"
FAILED: Final = "failed"
WARNING: Final = "warning"

type Row = tuple[str, str, str]  # what was checked, one of the three results above, and the detail
type MissingLines = dict[str, dict[str, list[str]]]  # member -> configuration file of its database server -> lines


@dataclass
class HostResults:
    rows: list[Row] = field(default_factory=list)
    missing_lines: MissingLines = field(default_factory=dict)


class HostChecksModule(Protocol):
    def check_host(self, settings: Settings, options: dict[str, Any]) -> HostResults:
        """Return the results that this module adds to `raft check-host`, given that subcommand's options."""


PART_HOST_CHECKS: Final = ExtensionPoint[HostChecksModule]("host_checks")
