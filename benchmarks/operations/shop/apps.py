"""Removes the pauses from the nodes' scans, which would otherwise take up to ten times as long as their work."""

import sys
from importlib import import_module

from django.apps import AppConfig


class ShopConfig(AppConfig):
    name = "benchmarks.operations.shop"

    def ready(self) -> None:
        if sys.argv[1:3] == ["raft", "run"]:
            try:
                scan = import_module("raftlog.node.divergence.scan")
            except ModuleNotFoundError:  # the build to compare with (--baseline) has it elsewhere
                scan = import_module("raftlog.operations.divergence.scan")
            scan.MAX_REST = 0.0
