"""The pause between two attempts doubles, and varies."""

import random

from raftlog.utils.backoff import Backoff


def test_backoff_doubles_with_jitter_and_starts_over():
    """Each pause lies between a half and the whole of its step."""
    backoff = Backoff(1.0, 8.0, random.Random(1).random)
    for step in (1, 2, 4, 8, 8):
        assert step / 2 <= backoff.next() <= step
    backoff.reset()
    assert backoff.next() <= 1
