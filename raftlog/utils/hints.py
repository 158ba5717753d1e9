"""Makes the commands that a message names reach the playground, if this process is part of one.

Messages say `manage.py`, which would reach the project's real cluster. In a playground, each node has a script instead.
"""

import os
import re
from typing import Final

PLAYGROUND: Final = "RAFTLOG_PLAYGROUND"  # the variable with the directory of the scripts
_PROGRAM: Final = re.compile(r"(?<![\w/])(?:python )?manage\.py\b")
# The rest of a command in backticks, and where the message says to run it. A playground's nodes have one letter.
_PLACE: Final = re.compile(r"[^`\n]*` on (?:a host|each host|its host|(?P<node>[a-z]))\b")


def for_playground(text: str, node_id: str = "") -> str:
    """Return the text with a node's script in place of each `manage.py`.

    That is the node that follows the command, as in "`manage.py raft run` on d", or else `node_id` or this process's.
    """
    if not (directory := os.environ.get(PLAYGROUND)):
        return text
    given = node_id if node_id.isalpha() else ""  # a step may be for "a or b"

    def script(program: re.Match[str]) -> str:
        if place := _PLACE.match(text, program.end()):
            return f"{directory}/{place['node'] or given or 'NODE'}"
        return f"{directory}/{given or os.environ.get('RAFTLOG_NODE_ID', 'a')}"

    return _PROGRAM.sub(script, text)
