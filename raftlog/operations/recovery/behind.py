"""Asks the other members whether this host's database lacks acknowledged writes, before `raft leave`.

An acknowledged write is in the logs of a majority. The database is therefore complete if no readable log has a later
write, and the members that do not respond could not have formed a majority by themselves.
"""

import contextlib
import glob

from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.ask import fetch_status
from raftlog.operations.inspection.read_log import NodeSource
from raftlog.operations.recovery.losses import count_writes_after
from raftlog.operations.recovery.recover import can_elect
from raftlog.operations.recovery.survivors import Survivor, SurvivorError, other_members, read_directory
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.server.problems import ProblemCode
from raftlog.snapshots.unreplicated import Found, inspect_database


def reasons_to_be_behind(settings: Settings) -> list[str]:
    """Return the reasons why the database is, or may be, behind the cluster. This host's node must be stopped."""
    found = inspect_database(settings.database)
    if not found.applied_index:  # if it has tables, an earlier run has removed raftlog from it
        return ["it is empty"] if not found.tables and other_members(settings) else []
    if found.diverged:
        return [f"it has diverged, and needs `raft repair --database` ({found.diverged})"]
    return _ask_members(settings, found)


def _ask_members(settings: Settings, found: Found) -> list[str]:
    own = _own_log(settings, found)
    servers = {node_id: Server(address) for node_id, address in settings.members.items()}
    configuration = own.configuration if own else Configuration(found.cluster_id, servers, tuple(servers))
    newest, newest_index = configuration, own.configuration_index if own else 0
    reasons, silent = [], []
    heard = {settings.node_id} if own and not own.is_recovering else set()
    for node_id, server in configuration.servers.items():
        if node_id == settings.node_id:
            continue
        address = settings.members.get(node_id, server.address)
        try:
            status = fetch_status(settings, address)
            with contextlib.closing(NodeSource(settings, address)) as log:
                count = count_writes_after(log, found.applied_index)
        except (RaftlogError, OSError) as error:
            silent.append(f"{node_id} does not answer ({error})")
            continue
        if status.cluster_id not in ("", found.cluster_id, configuration.cluster_id):
            reasons.append(f"{node_id} now belongs to another cluster, whose data may be newer")
        elif count:
            reasons.append(f"it lacks {count:,} write{'s' * (count != 1)} that {node_id} has")
        elif not status.cluster_id or any(each.code == ProblemCode.REPAIRING for each in status.problems):
            silent.append(f"{node_id} has lost part of its log")
        else:
            heard.add(status.node_id)
            if status.configuration_index > newest_index:
                newest, newest_index = status.to_configuration(), status.configuration_index
    # A sole member has no one to ask, even if its log is lost.
    if not reasons and set(newest.servers) - {settings.node_id} and can_elect(newest, set(newest.servers) - heard):
        unheard = ", ".join(sorted(newest.all_voters - heard))
        reasons += [f"{unheard} may have acknowledged writes that it lacks", *silent]
    return reasons


def _own_log(settings: Settings, found: Found) -> Survivor | None:
    """Find the database's log, which an interrupted `raft leave` may already have moved aside."""
    directory = settings.data_dir.resolve()
    for path in (str(directory), *sorted(glob.glob(f"{glob.escape(str(directory))}.before-*"))[-1:]):
        with contextlib.suppress(SurvivorError):
            log = read_directory(path)
            cluster_ids = (log.cluster_id, log.configuration.recovered_from)
            if found.cluster_id in cluster_ids and log.last_index >= found.applied_index:
                return log
    return None
