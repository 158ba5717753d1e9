"""The seeds of tests that use random numbers. They are the same in every run, unless RAFTLOG_SEED chooses others.

`.ci/long` sets the variable to a new number each time, and prints it.
"""

import os

FIRST_SEED = int(os.environ.get("RAFTLOG_SEED", "0"))


def seeds(count: int, first: int = 0) -> range:
    return range(FIRST_SEED + first, FIRST_SEED + first + count)
