"""What a node reports about snapshots and compaction in its status. Applications may not import snapshots/."""

from msgspec import Struct, field


class PullStatus(Struct, kw_only=True):
    """The progress of the snapshot that a node is fetching."""

    step: str = "pulling a snapshot"
    is_busy: bool = False
    source: str = field(default="", name="from")
    index: int = 0
    bytes: int = 0
    total: int = 0
    percent: float | None = None
    bytes_per_second: int = 0
    problem: str = ""


class MakingStatus(Struct, kw_only=True):
    bytes: int = 0
    total: int = 0


class ServedSnapshot(Struct, kw_only=True):
    snapshot: str = ""
    index: int = 0
    bytes: int = 0
    to: list[str] = []  # the nodes that are fetching it


class ServingStatus(Struct, kw_only=True):
    making: MakingStatus | None = None
    snapshots: list[ServedSnapshot] = []


class CompactionStatus(Struct, kw_only=True):
    log_bytes: int = 0
    files: int = 0
    first_index: int = 0
    problem: str = ""
    kept_for: str = ""  # what still needs the oldest entries


class SnapshotStatus(Struct, kw_only=True):
    pulling: PullStatus | None = None
    serving: ServingStatus = field(default_factory=ServingStatus)
    compaction: CompactionStatus = field(default_factory=CompactionStatus)
    since_start: dict[str, dict[str, int | float]] = {}  # the counters of each step (snapshots/tally.py)
