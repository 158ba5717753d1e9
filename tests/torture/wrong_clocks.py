"""Nodes whose wall clocks are wrong, by as many seconds as a file says at that moment.

The settings of a node call `follow_file()`. The process that starts the nodes uses `WrongClocks`.
"""

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from raftlog.utils import clock

ENVIRONMENT_VARIABLE: Final = "RAFTLOG_TEST_CLOCK_ERROR"


def follow_file() -> None:
    """Set this process's clock wrong from now on, as the file says. Does nothing if the variable is not set."""
    name = os.environ.get(ENVIRONMENT_VARIABLE)
    if not name:
        return
    path, true_time_ns = Path(name), clock._time_ns
    clock._time_ns = lambda: true_time_ns() + int(float(path.read_text()) * 1e9)


class WrongClocks:
    """One file for each node, under `directory`. All clocks are right at first."""

    def __init__(self, directory: Path, node_ids: Iterable[str]) -> None:
        self._paths = {node_id: directory / f"{node_id}.clock" for node_id in node_ids}
        for node_id in self._paths:
            self.set(node_id, 0)

    def environment(self, node_id: str) -> dict[str, str]:
        return {ENVIRONMENT_VARIABLE: str(self._paths[node_id])}

    def set(self, node_id: str, seconds: float) -> None:
        """The node's clock is ahead by so much from now on."""
        path = self._paths[node_id]
        fresh = path.with_suffix(".new")
        fresh.write_text(str(seconds))
        os.replace(fresh, path)
