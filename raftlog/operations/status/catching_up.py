"""Follows nodes that are catching up, so that a subcommand can show their progress and wait for as long as it lasts."""

from collections.abc import Callable

from raftlog.operations.status.report import NodeStatus
from raftlog.raft.server.snapshot_status import PullStatus
from raftlog.utils import clock

# (done, total, a description of the step)
type OnProgress = Callable[[int, int, str], None]


class CatchingUp:
    """Derives progress from the statuses of these nodes. Used by one thread.

    Only a new maximum counts, because a node that fails and starts over would otherwise be waited for forever.
    """

    def __init__(self, on_progress: OnProgress) -> None:
        self.moved_at = clock.monotonic()  # when any of the nodes last made progress
        self.statuses: dict[str, NodeStatus] = {}  # the latest of each node that has responded
        self._on_progress = on_progress
        self._most: dict[tuple[str, str], int] = {}  # (node, step) -> how far it has ever got

    def note(self, node_id: str, status: NodeStatus) -> None:
        self.statuses[node_id] = status
        step, done, _ = _step(status, 0)
        if pulling := _pulling(status):
            is_busy = pulling.is_busy and not pulling.problem
        else:  # a single entry, such as a migration, can take long
            is_busy = status.healthy and done < min(status.commit_index, status.stable_index)
        if is_busy or done > self._most.get((node_id, step), 0):
            self.moved_at, self._most[node_id, step] = clock.monotonic(), done

    @property
    def is_pulling(self) -> bool:
        return any(map(_pulling, self.statuses.values()))

    def behind(self, index: int) -> list[str]:
        """Return the nodes that have not applied entry `index`."""
        return [node_id for node_id, status in self.statuses.items() if status.last_applied < index]

    def show(self, index: int) -> None:
        """Report the step of the first node that is behind `index`."""
        for node_id in self.behind(index)[:1]:
            step, done, total = _step(self.statuses[node_id], index)
            self._on_progress(done, total, f"{node_id}: {step}")

    def problems(self) -> str:
        """Return a sentence for each problem that the nodes report."""
        found = []
        for node_id, status in self.statuses.items():
            texts = [pulling.problem] if (pulling := _pulling(status)) else list(map(str, status.problems))
            found += [f" {node_id} reports: {text.rstrip('.')}." for text in texts if text]
        return "".join(found)


def _pulling(status: NodeStatus) -> PullStatus | None:
    return status.snapshots.pulling if status.snapshots else None


def _step(status: NodeStatus, index: int) -> tuple[str, int, int]:
    if pulling := _pulling(status):
        return f"{pulling.step} {pulling.source}".strip(), pulling.bytes, pulling.total
    return "applying entries", status.last_applied, index
