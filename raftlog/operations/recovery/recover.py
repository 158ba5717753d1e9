"""`raft recover`: after the permanent loss of a majority, one survivor starts a new cluster from its own log.

The survivor with the most up-to-date log becomes the only voter, and the others join with an empty data directory.
Several voters would first have to agree on the end of their logs, which requires the majority that was lost.

This code runs on a subcommand's main thread.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from django.db import DatabaseError

from raftlog.conf import Settings
from raftlog.operations.recovery.new_cluster import begin_new_cluster, open_directory
from raftlog.operations.recovery.survivors import Survivor, SurvivorError
from raftlog.raft.consensus.configuration import Configuration
from raftlog.raft.consensus.quorum import majority_of
from raftlog.raft.log.raft_log import load_raft_log
from raftlog.snapshots.unreplicated import inspect_database


@dataclass(frozen=True, slots=True)
class Plan:
    """The steps of `raft recover` on the node `survivor`."""

    survivor: Survivor
    others: tuple[Survivor, ...]  # these join with an empty data directory
    lost: tuple[str, ...]  # members of the cluster that are not among the survivors
    # Whether acknowledged entries may be missing from the survivor's log.
    may_lose: bool
    # A term after that of the survivor's last entry, in which another node may have led, or 0 if none is known.
    later_term: int

    @property
    def configuration(self) -> Configuration:
        return self.survivor.configuration


def make_plan(local: Survivor, others: Sequence[Survivor]) -> Plan:
    """Return the plan for starting a new cluster from the log of the `local` survivor.

    Raises SurvivorError if a majority remains, another survivor is more up to date, or their clusters differ.
    """
    everybody = [local, *others]
    for survivor in others:
        _check_belongs(local, survivor)
    names = [survivor.node_id for survivor in everybody]
    if repeated := sorted({name for name in names if names.count(name) > 1}):
        raise SurvivorError(f"{', '.join(repeated)} is given more than once: name each once")
    if local.is_recovering:
        raise SurvivorError(
            f"the disk of {local.node_id} has lost part of its log, which has not been repaired: use another survivor. "
            "If there is none, start from this host's database with `raft init --adopt`"
        )
    best = max(everybody, key=lambda survivor: (not survivor.is_recovering, survivor.rank, survivor is local))
    configuration = best.configuration
    if not configuration.servers:
        raise SurvivorError(
            f"the log of {best.node_id} is empty because this node was never in a cluster. Pass the DATA_DIR of a node "
            "that was, or restore a backup with `raft restore`"
        )
    if non_members := sorted(set(names) - configuration.servers.keys()):
        members = ", ".join(configuration.servers)
        raise SurvivorError(f"{', '.join(non_members)} is not among the last members, {members}: leave it out")
    # A survivor whose disk has lost entries does not vote, and counts as lost.
    whole = {survivor.node_id for survivor in everybody if not survivor.is_recovering}
    lost = tuple(sorted(configuration.servers.keys() - set(names)))
    if can_elect(configuration, whole):
        raise SurvivorError(
            f"nothing to recover: {', '.join(sorted(whole))} are a majority of the voters "
            f"{', '.join(sorted(configuration.all_voters))}. Start them with `raft run`"
            + (f", then `raft remove` or `raft replace` {', '.join(lost)}" if lost else "")
        )
    if best is not local:
        raise SurvivorError(
            f"{best.node_id} is more up to date than {local.node_id} (entry {best.last_index} of term "
            f"{best.last_term}, here {local.last_index} of term {local.last_term}): run this on {best.node_id}"
        )
    later = max(survivor.current_term for survivor in everybody)
    return Plan(
        best,
        tuple(others),
        lost,
        # If the others have no majority, every majority includes a survivor with an intact log, so the most up-to-date
        # one has all committed entries (§5.4.1). During a change of members, one majority is enough for the others:
        # they may never have received the joint configuration, or may already have left it.
        may_lose=any(_majorities(configuration, configuration.servers.keys() - whole)),
        later_term=later if later > best.last_term else 0,
    )


def _check_belongs(local: Survivor, survivor: Survivor) -> None:
    for what in ("cluster", "cluster_id"):
        ours, theirs = getattr(local, what), getattr(survivor, what)
        if ours != theirs:
            raise SurvivorError(
                f"{survivor.node_id} has {what} {theirs!r}, but {local.node_id} has {ours!r}: use survivors of a "
                "single cluster"
            )


def can_elect(configuration: Configuration, names: set[str]) -> bool:
    """Return whether the nodes `names` could elect a leader alone."""
    return all(_majorities(configuration, names))


def _majorities(configuration: Configuration, names: set[str]) -> list[bool]:
    """Return whether `names` include a majority, once for the voters and once for any outgoing voters."""
    return [
        len(names & set(voters)) >= majority_of(len(voters))
        for voters in (configuration.voters, configuration.outgoing)
        if voters
    ]


def applied_entry(settings: Settings, cluster_id: str) -> tuple[int, int]:
    """Return the index and term of that cluster's last entry in this host's database, or zeros if there is none."""
    with suppress(DatabaseError):
        found = inspect_database(settings.database)
        if found.cluster_id == cluster_id:
            return found.applied_index, found.applied_term
    return 0, 0


def execute_plan(plan: Plan, settings: Settings, applied: tuple[int, int] = (0, 0)) -> Configuration:
    """Start the new cluster in this node's data directory and return its configuration. The node must be stopped.

    `applied` is the index and term of the last entry that this host's database has applied, if that is known.
    Raises DirectoryInUse, StorageError, and SurvivorError if the directory has changed since the plan was made.
    """
    with open_directory(settings) as storage:
        log = load_raft_log(storage.log)
        survivor = plan.survivor
        if (log.last_term, log.last_index) != survivor.rank or storage.metadata.incarnation != survivor.incarnation:
            raise SurvivorError("the data directory has changed since it was inspected: run the command again")
        index, term = applied
        is_in_log = log.base.index < index <= log.last_index and log.term_at(index) == term
        return begin_new_cluster(
            storage,
            survivor.cluster_id,
            settings.address,
            last_term=log.last_term,
            last_log_time=log.last_log_time,
            shared_index=index if is_in_log else log.base.index,  # the lost majority may have replaced any later entry
        )
