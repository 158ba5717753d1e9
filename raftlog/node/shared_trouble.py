"""Decides whether a host stays ready because no other host is better (docs/reference/metrics.md).

All hosts apply the same entries and store the same data, so a long entry or a full disk usually affects them all. If
they all failed their probes, the load balancer would refuse even the pages that make no query.
"""

from collections.abc import Mapping

import msgspec

from raftlog.raft.consensus.configuration import Configuration
from raftlog.raft.consensus.quorum import VoteResult, vote_result
from raftlog.raft.server.node_request import (
    NodeRequest,
)


class HostCondition(msgspec.Struct, frozen=True, kw_only=True):
    """What a node tells a peer that compares itself with the other hosts."""

    last_applied: int = 0
    has_full_disk: bool = False
    has_failed_to_read: bool = False  # in its latest check
    disk_extension: float = 0.0  # the seconds that slow disks add to its timeouts
    can_serve: bool = True  # it has a working leader, and nothing that is never excused, such as draining


class GetHostCondition(NodeRequest[HostCondition], frozen=True, tag="host_condition"):
    pass


def affects_all_hosts(configuration: Configuration, hosts: Mapping[str, HostCondition], missing_index: int) -> bool:
    """Return whether a majority has a full disk or lacks an entry, and no other host could take the requests.

    A node that is cut off hears of no better host either, which is why the majority must have answered.

    Args:
        hosts: This host and the members that have answered.
        missing_index: A committed entry that this host has not applied in time, or 0.
    """
    is_affected = {name: host.has_full_disk or host.last_applied < missing_index for name, host in hosts.items()}
    if any(host.can_serve and not is_affected[name] for name, host in hosts.items()):
        return False
    return vote_result(configuration, is_affected) is VoteResult.WON
