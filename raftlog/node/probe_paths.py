"""The paths of the endpoints in probes.py, which `raft deploy` needs without loading a node."""

from typing import Final

HEALTHZ: Final = "/raft/healthz"
READYZ: Final = "/raft/readyz"
METRICS: Final = "/raft/metrics"
FRESH: Final = "/raft/fresh"
PATHS: Final = (HEALTHZ, READYZ, METRICS, FRESH)
