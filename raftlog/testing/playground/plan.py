"""What every process of a playground knows about it. The command makes the plan, and passes it in the environment."""

import os
import string
from pathlib import Path
from typing import Final

import msgspec

NODE_IDS: Final = tuple(string.ascii_lowercase)
CLUSTER: Final = "playground"
VARIABLE: Final = "RAFTLOG_PLAYGROUND_PLAN"


class Plan(msgspec.Struct, frozen=True):
    settings_module: str  # the project's
    directory: str  # absolute
    first_port: int
    # Each SQLite alias -> the copy that all nodes share, or "" if it is replicated, so that each node has its own.
    databases: dict[str, str]

    @classmethod
    def of_this_process(cls) -> Plan:
        return msgspec.json.decode(os.environ[VARIABLE], type=cls)

    def port_of(self, node_id: str) -> int:
        return self.first_port + NODE_IDS.index(node_id)

    def address_of(self, node_id: str) -> str:
        return f"ws://127.0.0.1:{self.port_of(node_id)}"

    def script_of(self, node_id: str) -> Path:
        """Return the path of the script that takes the place of `python manage.py` on this node."""
        return Path(self.directory, node_id)
