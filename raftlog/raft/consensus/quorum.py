"""Arithmetic of majorities, aware of joint configurations (paper §5.2, §5.3, §6).

In a joint configuration every decision needs a majority of the voters, and a majority of the outgoing voters.
"""

import enum
from collections.abc import Mapping

from raftlog.raft.consensus.configuration import Configuration


class VoteResult(enum.Enum):
    """The state of an election."""

    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def majority_of(count: int) -> int:
    """Return the number of servers that are a majority of `count`."""
    return count // 2 + 1


def majority_value[Number: (int, float)](
    configuration: Configuration, values: Mapping[str, Number], missing: Number
) -> Number:
    """Return the largest value that a majority has reached: each server of some majority has it or more.

    Servers without a value count as `missing`, which is also the answer if there are no voters.
    """
    if not configuration.voters:
        return missing
    value = _majority_value(configuration.voters, values, missing)
    return min(value, _majority_value(configuration.outgoing, values, missing)) if configuration.outgoing else value


def _majority_value[Number: (int, float)](
    voters: tuple[str, ...], values: Mapping[str, Number], missing: Number
) -> Number:
    return sorted([values.get(voter, missing) for voter in voters])[-majority_of(len(voters))]


def vote_result(configuration: Configuration, votes: Mapping[str, bool]) -> VoteResult:
    """Count the votes of an election.

    The result is WON once a majority of each voter set has granted its vote, and LOST once that is impossible for
    either set.
    """
    if not configuration.voters or not majority_value(configuration, votes, missing=True):
        return VoteResult.LOST
    return VoteResult.WON if majority_value(configuration, votes, missing=False) else VoteResult.PENDING


def unanimous_result(configuration: Configuration, votes: Mapping[str, bool]) -> VoteResult:
    """Count the votes of a cluster's first election, which needs every first member's vote (rule: first election)."""
    if not configuration.voters or not all(votes.get(voter, True) for voter in configuration.voters):
        return VoteResult.LOST
    return VoteResult.WON if all(voter in votes for voter in configuration.voters) else VoteResult.PENDING
