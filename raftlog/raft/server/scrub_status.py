"""What the scrubber (scrubber.py) reports in a node's status."""

from msgspec import Struct


class ScrubPass(Struct, kw_only=True):
    ended_at: float = 0.0  # Unix time
    seconds: float = 0.0
    read_bytes: int = 0
    findings: int = 0


class ScrubStatus(Struct, kw_only=True):
    bytes_per_second: float = 0.0
    read_bytes: int = 0  # of `total_bytes`, in the current pass
    total_bytes: int = 0
    passes: int = 0
    last_pass: ScrubPass | None = None
    findings: list[str] = []
