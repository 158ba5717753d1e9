"""Faults of the disk under a node's log: a file that the node reads (tests.torture.disk_faults)."""

import json
import os
from pathlib import Path
from typing import Any, Final

from tests.torture.disk_faults import ENVIRONMENT_VARIABLE

SEGMENTS: Final = ".segment"  # a part of the paths of the log's files

Fault = dict[str, dict[str, Any]]  # operation -> its fault, in the form of tests.torture.disk_faults


class Disks:
    """One control file for each node, under `directory`. For one thread."""

    def __init__(self, directory: Path, node_ids: list[str]) -> None:
        self._paths = {node_id: directory / f"{node_id}.faults.json" for node_id in node_ids}
        # Node -> the faults that its disk has now, by name. Each method that changes them writes the control file.
        self._faults: dict[str, dict[str, Fault]] = {node_id: {} for node_id in node_ids}
        for node_id in node_ids:
            self._write(node_id)

    def environment(self, node_id: str) -> dict[str, str]:
        return {ENVIRONMENT_VARIABLE: str(self._paths[node_id])}

    def fill(self, node_id: str, *, also_reserved: bool) -> None:
        """Fill the disk, so that it has no room for new segments. With `also_reserved`, reserved space is lost, too."""
        full = {"errno": "ENOSPC"}
        self._set(node_id, "disk_full", {"write": full | {"match": SEGMENTS}} if also_reserved else {"create": full})

    def slow(self, node_id: str, seconds: float) -> None:
        """Make every sync take so many seconds longer."""
        self._set(node_id, "disk_slow", {"sync": {"delay": seconds}})

    def stall(self, node_id: str) -> None:
        """Make every sync hang until repair()."""
        self._set(node_id, "disk_stall", {"sync": {"stall": True}})

    def fail_sync(self, node_id: str) -> None:
        self._set(node_id, "fsync_fails", {"sync": {"errno": "EIO"}})

    def _set(self, node_id: str, name: str, fault: Fault) -> None:
        self._faults[node_id][name] = fault
        self._write(node_id)

    def repair(self, node_id: str, fault: str) -> None:
        """End one fault: "disk_full", "disk_slow", "disk_stall" or "fsync_fails". Others of the same disk continue."""
        if self._faults[node_id].pop(fault, None) is not None:
            self._write(node_id)

    def _write(self, node_id: str) -> None:
        path = self._paths[node_id]
        fresh = path.with_suffix(".new")
        together: Fault = {}
        for fault in self._faults[node_id].values():
            for operation, effect in fault.items():
                together[operation] = together.get(operation, {}) | effect
        fresh.write_text(json.dumps(together))
        os.replace(fresh, path)
