"""Keeps a restore from founding a second cluster beside the one that it replaces (rule: replaced clusters).

This code runs on a subcommand's main thread, and changes nothing.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final

from raftlog.conf import Settings
from raftlog.conf.declaration import DEFAULT_ADDRESS
from raftlog.contrib.backups.errors import BackupError
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.consensus import InvalidEntry
from raftlog.exceptions.transport import HandshakeRefused, RequestFailed
from raftlog.operations.ask import fetch_status, in_parallel
from raftlog.operations.recovery.cluster_ids import is_drill
from raftlog.operations.recovery.survivors import SurvivorError, read_directory
from raftlog.raft.consensus.configuration import Configuration, decode_configuration
from raftlog.raft.consensus.entries import CONFIGURATION, EntryBatch
from raftlog.raft.transport.connection_failures import FailureCause, failure_of
from raftlog.snapshots.file import SnapshotHeader

TIMEOUT: Final = 3.0  # seconds for a member's answer


def restored_configurations(header: SnapshotHeader, entries: Iterable[EntryBatch]) -> list[Configuration]:
    """Return the configuration of the backup, and those of the entries after it."""
    configurations = [header.base.configuration]
    for batch in entries:
        for payload in batch.payloads:
            if payload[0] == CONFIGURATION:
                with suppress(InvalidEntry):  # the restore reports that
                    configurations.append(decode_configuration(payload))
    return configurations


def identities_of(configurations: Iterable[Configuration]) -> Iterator[str]:
    """Yield the cluster IDs and incarnations by which an old node that starts later finds that it was replaced."""
    for configuration in configurations:
        yield configuration.cluster_id
        yield from (server.incarnation for server in configuration.servers.values() if server.incarnation)


def refuse_running_members(settings: Settings, configurations: Iterable[Configuration] = ()) -> None:
    """Raise BackupError if a member of MEMBERS, of this host's log or of these configurations is running.

    This host's own address is asked too, because a spare machine may have the settings of a running member.
    """
    known = list(configurations)
    with suppress(SurvivorError):  # a new host has no log
        known.append(read_directory(settings.data_dir).configuration)
    names = {server.address: node_id for each in known for node_id, server in each.servers.items()}
    names |= {address: node_id for node_id, address in settings.members.items()}
    if list(settings.members.values()) == [DEFAULT_ADDRESS]:
        del names[DEFAULT_ADDRESS]  # any other project on this host may have it
    answers = in_parallel(partial(_sign_of_life, settings), names)
    if running := [f"{names[address]} at {address} {sign}" for address, sign in answers.items() if sign]:
        raise BackupError(
            f"a restore would found a second cluster beside the one that is running: {'; '.join(running)}. Nothing "
            "was changed.\n"
            "  - If only this host has lost its data, start its node with `manage.py raft run`, and run `manage.py "
            f"raft replace {settings.node_id} {settings.address}` on a running member.\n"
            "  - If a majority is lost for good, run `manage.py raft recover` on a surviving member.\n"
            "  - To practise or to fetch old rows on a spare host, pass --drill.\n"
            "  - To take the whole database back, stop all nodes, and repeat this command."
        )


def _sign_of_life(settings: Settings, address: str) -> str:
    """Return why the node at this address counts as a running member, or "" if it does not."""
    try:
        cluster_id = fetch_status(settings, address, TIMEOUT).cluster_id
    except (RaftlogError, OSError) as error:
        failure = failure_of(error)
        if failure.cause == FailureCause.WRONG_NAME and address not in settings.members.values():
            return ""  # another site has taken over an old address
        # A proxy in front of a stopped node answers too, but not in raftlog's protocol.
        is_node = isinstance(error, RequestFailed) or isinstance(error.__cause__, HandshakeRefused)
        if failure.may_be_gone or (failure.cause == FailureCause.UNKNOWN and not is_node):
            return ""
        return f"accepts connections, but gives no status ({failure.text})"
    return "answers" if cluster_id and not is_drill(cluster_id) else ""
