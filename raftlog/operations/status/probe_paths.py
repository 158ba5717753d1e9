"""The paths of node/probes.py and of the dashboard, which `raft deploy` needs without loading a node."""

from typing import Final

HEALTHZ: Final = "/raft/healthz"
LIVEZ: Final = "/raft/livez"
READYZ: Final = "/raft/readyz"
METRICS: Final = "/raft/metrics"
FRESH: Final = "/raft/fresh"
PATHS: Final = (HEALTHZ, LIVEZ, READYZ, METRICS, FRESH)
DASHBOARD: Final = "/raft/page/"  # admin/links.py
