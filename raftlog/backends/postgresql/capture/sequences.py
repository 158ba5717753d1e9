"""Replicates the positions of sequences (rule: sequences). Their values come from the primary's own sequences.

An entry carries the position of each sequence that its transaction has used (effects.sql), and the other hosts move
their sequences there.
"""

from typing import Final

from raftlog.backends.postgresql.gate.gate import OPTIONS
from raftlog.sql.files import load_sql

_SQL: Final = load_sql(__name__, options=OPTIONS)
FUNCTIONS: Final = (_SQL["position_of"], _SQL["move_sequence"])
MOVE: Final = "SELECT raftlog.move_sequence(%s, %s, %s, %s)"
