"""Facts that the Cluster page and a plain `raft status` mention only while they are unusual."""

from typing import Final

from msgspec.structs import replace

from raftlog.operations.status.report import ClusterReport
from raftlog.operations.status.sentences import feature_sentence, lease_sentence, write_lock_sentence

LONG_HELD: Final = 1.0  # seconds, from which the holder of the write lock is named


def long_held_lock(report: ClusterReport) -> str:
    """Name the holder of the write lock and its waiters, or return "" unless it has held the lock for long."""
    holder = report.write_lock.holder if report.write_lock else None
    return write_lock_sentence(report) if holder and holder.seconds >= LONG_HELD else ""


def withheld_leases(report: ClusterReport) -> str:
    """Name the hosts that are too slow for a read lease, or return "" if there are none."""
    return lease_sentence(replace(report, members=[row for row in report.members if row.lease_withheld]))


def held_back_feature_version(report: ClusterReport) -> str:
    """Name the members that hold back the feature version, or return "" if all that respond support the same."""
    supported = {row.supported_feature_version for row in report.members if row.supported_feature_version}
    return feature_sentence(report) if len(supported) > 1 else ""
