"""Strikes PostgreSQL servers that keep running but cannot commit, and judges where and how often the primary moved."""

import random
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Any, Final

from raftlog.testing.processes import ProcessCluster, leader_of
from raftlog.utils import clock
from tests import server_faults
from tests.torture import records
from tests.torture.orm_promises import Checked
from tests.torture.records import Call
from tests.torture.schedule import BY_NAME

RESUME_WITHIN: Final = 15.0  # seconds from a fault of the primary alone until each other host writes on the next
MOVES_A_MINUTE: Final = 2  # of leadership, during a fault that all hosts share
POLL: Final = 0.5  # seconds between two requests for the statuses

_FAULTS: Final = {
    "primary_unreachable": server_faults.unreachable,
    "primary_disk_full": server_faults.disk_full,
    "primary_no_connections": server_faults.no_connections,
    "primary_no_prepared": server_faults.no_prepared_transactions,
}


def is_possible(kind: str) -> bool:
    return kind != "primary_disk_full" or server_faults.can_mount()


@dataclass
class Episode:
    """One fault. `leaders` and `primaries` list each change that was seen as (time, node), after the first state."""

    kind: str
    started_at: float
    leaders: list[tuple[float, str]]
    primaries: list[tuple[float, str]]
    faults: ExitStack = field(default_factory=ExitStack)


class SickPrimaries:
    """Only the main thread uses it, for one fault at a time."""

    def __init__(self, cluster: ProcessCluster, servers: Mapping[str, Any]) -> None:
        self._cluster, self._servers = cluster, servers
        self.episodes: list[Episode] = []
        self._polled_at = 0.0

    def start(self, kind: str, rng: random.Random) -> tuple[str, ...]:
        """Returns the victims. It first waits until the earlier faults have no effect on the primary any more."""
        statuses = self._cluster.wait_for(_is_settled, 120, "all nodes are healthy, and the leader is the primary")
        primary, now = str(leader_of(statuses)), clock.monotonic()
        self.episodes.append(episode := Episode(kind, now, [(now, primary)], [(now, primary)]))
        victims = tuple(self._servers) if kind == "all_servers_sick" else (primary,)
        if kind == "all_servers_sick":
            fault = _FAULTS[rng.choice([name for name in _FAULTS if is_possible(name)])]
        else:
            fault = _FAULTS.get(kind, server_faults.no_prepared_transactions)
        for name in victims:
            episode.faults.enter_context(fault(self._servers[name]))
        return victims

    def poll(self) -> None:
        """Call this often during a fault."""
        if clock.monotonic() < self._polled_at + POLL:
            return
        episode, statuses = self.episodes[-1], self._cluster.statuses()
        now = self._polled_at = clock.monotonic()
        leader, primary = leader_of(statuses), _primary_of(statuses)
        if leader not in (None, episode.leaders[-1][1]):
            episode.leaders.append((now, str(leader)))
        if primary not in ("", episode.primaries[-1][1]):
            episode.primaries.append((now, primary))
            if episode.kind == "every_primary_sick":
                episode.faults.close()
                episode.faults.enter_context(server_faults.no_prepared_transactions(self._servers[primary]))

    def end(self) -> None:
        self.episodes[-1].faults.close()


def _primary_of(statuses: Mapping[str, Any]) -> str:
    known = [status["primary"] for status in statuses.values() if status and status["primary"]]
    return str(max(known, key=lambda primary: primary["epoch"])["node_id"]) if known else ""


def _is_settled(statuses: Mapping[str, Any]) -> bool:
    is_healthy = all(status and status["healthy"] and not status["ineligible"] for status in statuses.values())
    return is_healthy and leader_of(statuses) == _primary_of(statuses)


def judge(episodes: Sequence[Episode], calls: Sequence[Call]) -> tuple[Checked, list[str]]:
    """Returns the result, and a line for the report about each fault."""
    checked, lines = Checked(), []
    for episode in episodes:
        checked.counts[episode.kind] += 1
        if episode.kind in _FAULTS:
            seconds = _resumed_after(episode, calls)
            text = f"{episode.kind}: the other hosts wrote on a new primary after {seconds:.1f} s"
            is_broken = seconds > RESUME_WITHIN
        else:
            moves = [at for at, _ in episode.leaders[1:]]
            most = max((sum(first <= at < first + 60 for at in moves) for first in moves), default=0)
            text = f"{episode.kind}: leadership moved at most {most} times a minute"
            is_broken = most > MOVES_A_MINUTE
        lines.append(text)
        if is_broken:
            checked.mistakes.append(f"{text} ({BY_NAME[episode.kind].title}, at {episode.started_at:.3f})")
    return checked, lines


def _resumed_after(episode: Episode, calls: Sequence[Call]) -> float:
    """Seconds until the primary had moved and each other host that has clients had an acknowledged write since."""
    if len(episode.primaries) < 2:
        return float("inf")
    (_, victim), (moved_at, _) = episode.primaries[:2]
    during = [call for call in calls if episode.started_at < call.called.at < episode.started_at + RESUME_WITHIN]
    resumed_at = moved_at
    for host in {call.called.key for call in during} - {victim}:
        acknowledged = [
            call.ended.at
            for call in calls
            if call.called.key == host and call.called.reference and call.ended is not None
            if call.end == records.APPLIED and call.ended.at > moved_at
        ]
        resumed_at = max(resumed_at, min(acknowledged, default=float("inf")))
    return resumed_at - episode.started_at
