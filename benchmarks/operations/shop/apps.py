"""Removes the pauses from the nodes' scans, which would otherwise take up to ten times as long as their work."""

import sys

from django.apps import AppConfig


class ShopConfig(AppConfig):
    name = "benchmarks.operations.shop"

    def ready(self) -> None:
        if sys.argv[1:3] == ["raft", "run"]:
            from raftlog.node.divergence import scan

            scan.MAX_REST = 0.0
