"""How long each command usually runs, according to the histograms of the members that have been the leader."""

import bisect
import itertools
import math
from typing import Final

import msgspec

from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.ask import fetch_status, in_parallel, send
from raftlog.raft.server.measures import BUCKETS
from raftlog.raft.server.node_request import NodeRequest

_BOUNDS: Final = (0.0, *BUCKETS, math.inf)


class DurationHistogram(msgspec.Struct, frozen=True):
    counts: list[int]  # one for each of BUCKETS, and one for longer calls
    count: int
    total: float  # seconds


class GetCallDurations(NodeRequest[dict[str, DurationHistogram]], frozen=True, tag="call_durations"):
    """Asks for a histogram of the durations of each command's calls, by the command's name."""


def median_durations(settings: Settings, timeout: float) -> dict[str, tuple[float, float]]:
    """Return, by command, the seconds between which its median lies. Without a node on this host, return nothing."""
    try:
        members = fetch_status(settings, timeout=timeout).members
    except RaftlogError, OSError:
        return {}

    def ask_member(node_id: str) -> dict[str, DurationHistogram]:
        target = None if node_id == settings.node_id else members[node_id].address
        return send(settings, GetCallDurations(), target=target, timeout=timeout)

    histograms: dict[str, list[list[int]]] = {}
    for answer in in_parallel(ask_member, {*members, settings.node_id}, timeout).values():
        for command, histogram in answer.items():
            if histogram.count:
                histograms.setdefault(command, []).append(histogram.counts)
    return {command: _median_bucket(counts) for command, counts in histograms.items()}


def _median_bucket(histograms: list[list[int]]) -> tuple[float, float]:
    cumulative = list(itertools.accumulate(map(sum, zip(*histograms, strict=True))))
    bucket = bisect.bisect_left(cumulative, cumulative[-1] / 2)
    return _BOUNDS[bucket], _BOUNDS[bucket + 1]
