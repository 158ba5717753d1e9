"""Makes the commands that a message names reach the playground, if this process is part of one.

Messages say `manage.py`, which would reach the project's real cluster. In a playground, each node has a script instead.
"""

import os
import re
from typing import Final

PLAYGROUND: Final = "RAFTLOG_PLAYGROUND"  # the variable with the directory of the scripts
_PROGRAM: Final = re.compile(r"(?<![\w/])(?:python )?manage\.py\b")


def for_playground(text: str, node_id: str = "") -> str:
    """Return the text with the script of this node, by default the process's own, in place of `manage.py`."""
    if not (directory := os.environ.get(PLAYGROUND)):
        return text
    if not node_id.isalpha():  # a step may be for "a or b"
        node_id = os.environ.get("RAFTLOG_NODE_ID", "a")
    return _PROGRAM.sub(f"{directory}/{node_id}", text)
