"""Gapless sequences, such as invoice numbers. A number is used if and only if its transaction commits."""

from raftlog.contrib.sequences.api import last_number, next_number, reset
from raftlog.contrib.sequences.fields import SequenceNumberField

__all__ = ["SequenceNumberField", "last_number", "next_number", "reset"]
