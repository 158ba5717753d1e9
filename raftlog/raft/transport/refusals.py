"""Count refused connections and frames by close code, and log them at a limited rate."""

import logging
import threading
from collections import Counter
from typing import Final

from raftlog.raft.transport.close_codes import (
    BAD_FRAME,
    BAD_TAG,
    FRAME_TOO_LARGE,
    OVERLOADED,
    REASONS,
    REMEDIES,
    WRONG_NODE,
)
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.transport")

LOG_INTERVAL: Final = 10.0  # seconds between two lines about the same close code
FLOOD_REMEDY: Final = "If this recurs, put the port behind a firewall"
_ALWAYS_A_FRAME: Final = (BAD_FRAME, BAD_TAG, FRAME_TOO_LARGE)  # in the handshake too
# Reasons to refuse a frame. Their counters start at 0, so that a rate in the metrics shows the first refusal.
OF_FRAMES: Final = (*_ALWAYS_A_FRAME, WRONG_NODE, OVERLOADED)


class Refusals:
    """A node's counts of refused connections and frames. Thread-safe: `_lock` protects the counters."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._connections: Counter[int] = Counter()  # by close code since the start, like `_frames`
        self._frames: Counter[int] = Counter(dict.fromkeys(OF_FRAMES, 0))
        self._logged: dict[int, tuple[float, int]] = {}  # code -> (time of the last line, count at that time)

    def record(self, code: int, detail: str, client: str, *, is_frame: bool = False, remedy: str = "") -> None:
        """Count a connection that this node closes. `is_frame` means that a frame after the handshake caused it.

        Each code is logged at most once per LOG_INTERVAL. `remedy` overrides the code's default remedy.
        """
        now = clock.monotonic()
        with self._lock:
            self._connections[code] += 1
            if is_frame or code in _ALWAYS_A_FRAME:
                self._frames[code] += 1
            count = self._connections[code]
            logged_at, logged_count = self._logged.get(code, (float("-inf"), 0))
            if now - logged_at < LOG_INTERVAL:
                return
            self._logged[code] = (now, count)
        more = f" (and {count - logged_count - 1} more since the last such line)" if count - logged_count > 1 else ""
        reason, remedy = REASONS.get(code, "?"), remedy or REMEDIES.get(code, "")
        logger.warning(
            "refused %s: %s (close code %d)%s%s",
            client,
            detail if detail.startswith(reason) else f"{reason}: {detail}",
            code,
            more,
            f". {remedy}" if remedy else "",
            extra=log_fields("connection_refused", peer=client, reason=reason, code=code),
        )

    def as_data(self) -> dict[str, dict[str, int]]:
        """Return the counts by reason since the node started, under the keys "connections" and "frames"."""
        with self._lock:
            return {
                name: {REASONS.get(code, str(code)): count for code, count in counts.items()}
                for name, counts in (("connections", self._connections), ("frames", self._frames))
            }
