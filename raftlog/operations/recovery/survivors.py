"""Reads what `raft recover` needs to know about a surviving node, from its data directory or from a report."""

import os
from contextlib import closing, suppress
from pathlib import Path

import msgspec

from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.storage import StorageError
from raftlog.raft.consensus.configuration import Configuration
from raftlog.raft.log.data_directory import HARD_STATE, load_metadata
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.raft.log.hard_state import read_hard_state
from raftlog.raft.log.raft_log import load_raft_log
from raftlog.raft.log.storage import open_for_reading


class SurvivorError(RaftlogError):
    """A data directory or report cannot be used for recovery. The message gives the reason."""


class Survivor(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A surviving node's state, according to its data directory. Times are microseconds since the epoch."""

    node_id: str
    cluster: str  # name
    cluster_id: str  # from the newest configuration in the log. After an interrupted recovery, `metadata` has another
    incarnation: str
    current_term: int
    last_index: int
    last_term: int
    last_log_time: int
    configuration_index: int
    configuration: Configuration
    # The node's disk lost entries that the node had acknowledged, and the node has not fetched them again yet
    # (consensus/recovery.py).
    is_recovering: bool = False

    @property
    def rank(self) -> tuple[int, int]:
        """The term and index of the last entry. A higher rank means a more up-to-date log (§5.4.1)."""
        return self.last_term, self.last_index


def read_directory(directory: str | os.PathLike[str]) -> Survivor:
    """Read a data directory without locking it. Raises SurvivorError."""
    disk, path = RealFileSystem(), os.fspath(directory)
    try:
        metadata = load_metadata(disk, path)
        with closing(disk.open(f"{path}/{HARD_STATE}")) as file:
            _, hard_state = read_hard_state(f"{path}/{HARD_STATE}", file)
        with closing(open_for_reading(path)) as store:
            log = load_raft_log(store)
    except FileNotFoundError as error:
        raise SurvivorError(
            f"{path} is not a node's data directory: {error.filename} is missing. Pass a node's DATA_DIR."
        ) from error
    except (StorageError, OSError) as error:
        raise SurvivorError(
            f"{path} cannot be used: {error}. See `manage.py raft check-integrity --data-dir {path}`"
        ) from error
    index, configuration = log.configuration
    return Survivor(
        metadata.node_id,
        metadata.cluster,
        configuration.cluster_id,
        metadata.incarnation,
        hard_state.current_term,
        log.last_index,
        log.last_term,
        log.last_log_time,
        index,
        configuration,
        hard_state.recovery_id != 0,
    )


def other_members(settings: Settings) -> dict[str, str]:
    """Return {ID: address} of the other members: the ones in MEMBERS, then the ones that only this host's log has."""
    members = dict(settings.members)
    with suppress(SurvivorError):  # a new host has no log
        for node_id, server in read_directory(settings.data_dir).configuration.servers.items():
            members.setdefault(node_id, server.address)
    return {node_id: address for node_id, address in members.items() if node_id != settings.node_id}


def encode_report(survivor: Survivor) -> str:
    return msgspec.json.encode(survivor).decode()


def read(path: str | os.PathLike[str]) -> Survivor:
    """Read a data directory or a report file. Raises SurvivorError."""
    where = Path(path)
    if where.is_dir():
        return read_directory(where)
    try:
        survivor = msgspec.json.decode(where.read_bytes(), type=Survivor)
        survivor.configuration.check()
    except OSError as error:
        raise SurvivorError(f"{where} cannot be read: {error}. Pass a node's data directory or its report.") from error
    except (msgspec.DecodeError, RaftlogError) as error:
        raise SurvivorError(f"{where} is not a valid report: {error}. Run `raft recover --report` again.") from error
    return survivor
