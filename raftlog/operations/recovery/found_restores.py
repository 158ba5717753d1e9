"""The file in which a node remembers that a restore has replaced its cluster (rule: replaced clusters)."""

from pathlib import Path

import msgspec

from raftlog.exceptions.storage import StorageFailed
from raftlog.raft.log.data_directory import RESTORES, replace_file
from raftlog.raft.log.storage import Storage
from raftlog.raft.server.problems import Problem, ProblemCode


class FoundRestore(msgspec.Struct, frozen=True):
    """A cluster that was restored over the data directory of the voter `node_id`."""

    node_id: str
    old_cluster_id: str
    new_cluster_id: str
    is_ignored: bool = False  # set by `raft recover --ignore-restore`

    def __str__(self) -> str:
        return (
            f"a restore on {self.node_id} has replaced this cluster with cluster {self.new_cluster_id}, "
            "so this node has stopped serving"
        )

    def as_problem(self) -> Problem:
        return Problem(ProblemCode.CLUSTER_REPLACED, str(self), {"member": self.node_id})


def load_restores(storage: Storage, cluster_id: str) -> list[FoundRestore]:
    """Return the restores that this node has found as a member of this cluster. Raises StorageFailed, OSError."""
    path = Path(storage.directory, RESTORES)
    try:
        found = msgspec.json.decode(path.read_bytes(), type=list[FoundRestore])
    except FileNotFoundError:
        return []
    except msgspec.DecodeError as error:
        raise StorageFailed(
            f"{path} is damaged: {error}. If a restore has replaced this cluster, run `manage.py raft recover "
            "--rejoin`. Otherwise, delete the file"
        ) from error
    return [each for each in found if each.old_cluster_id == cluster_id]


def save_restores(storage: Storage, restores: list[FoundRestore]) -> None:
    """Replace the record durably. Raises OSError."""
    replace_file(storage.filesystem, f"{storage.directory}/{RESTORES}", msgspec.json.encode(restores))
    storage.filesystem.sync_directory(storage.directory)
