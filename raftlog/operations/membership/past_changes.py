"""Tells the history of the members from a log's configurations, in which one change can take three entries."""

from collections.abc import Iterator, Sequence
from itertools import pairwise

from raftlog.operations.membership.requests import PastChange
from raftlog.raft.consensus.configuration import Configuration


def past_changes(configurations: Sequence[tuple[int, Configuration]]) -> Iterator[PastChange]:
    """Yield the membership changes and leadership transfers that a series of configurations shows, oldest first.

    Each item of `configurations` is a log index and the configuration that its entry holds.
    """
    for (_, before), (index, after) in pairwise([(0, Configuration()), *configurations]):
        if before.cluster_id != after.cluster_id:
            yield PastChange(index, _beginning(after), "", after.changed_at)
        elif after.transfer_to:
            yield PastChange(index, f"Transfer leadership to {after.transfer_to}", after.changed_by, after.changed_at)
        elif before.goal_voters:
            if not after.goal_voters and after.voters != before.goal_voters:
                yield PastChange(index, "Abandon the change in progress", after.changed_by, after.changed_at)
        elif steps := list(_differences(before, _goal_of(after))):
            text = ", ".join(steps)
            yield PastChange(index, text[0].upper() + text[1:], after.changed_by, after.changed_at)


def _beginning(first: Configuration) -> str:
    verb = "Recover or restore" if first.recovered_from else "Form"
    return f"{verb} the cluster with {', '.join(sorted(first.servers))}"


def _goal_of(step: Configuration) -> Configuration:
    if not step.goal_voters:
        return step
    return step.with_members({node_id: step.servers[node_id] for node_id in step.goal_members}, step.goal_voters)


def _differences(before: Configuration, after: Configuration) -> Iterator[str]:
    for node_id in sorted(before.servers.keys() - after.servers.keys()):
        yield f"remove {node_id}"
    for node_id, server in sorted(after.servers.items()):
        known, role = before.servers.get(node_id), "voter" if after.is_voter(node_id) else "learner"
        if known is None or known.incarnation != server.incarnation:
            yield f"add {node_id} as a {role}"
            continue
        if before.is_voter(node_id) != after.is_voter(node_id):
            yield f"make {node_id} a {role}"
        if known.address != server.address:
            yield f"move {node_id} to {server.address}"
        if known.priority != server.priority:
            yield f"give {node_id} the priority {server.priority}"
