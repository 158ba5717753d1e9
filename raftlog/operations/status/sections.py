"""The nested values of a node's status and of the cluster report (report.py), whose rules apply to them too."""

from typing import TypedDict

import msgspec
from msgspec import Struct

from raftlog.raft.consensus.configuration import Configuration, configuration_as_data
from raftlog.raft.server.problems import FailureGroup


class ConfiguredServer(Struct, kw_only=True):
    address: str = ""
    incarnation: str = ""
    priority: int = 0


class ConfigurationStatus(Struct, kw_only=True):
    """The permanent part of a Configuration, which explains the fields."""

    voters: list[str] = []
    outgoing: list[str] = []
    learners: list[str] = []
    goal_voters: list[str] = []
    goal_members: list[str] = []
    newcomers: list[str] = []
    cluster_id: str = ""
    servers: dict[str, ConfiguredServer] = {}

    @classmethod
    def of(cls, configuration: Configuration) -> ConfigurationStatus:
        return msgspec.convert(configuration_as_data(configuration), cls)


class WriteLockRequest(Struct, kw_only=True):
    node: str = ""
    program: str = ""
    schema_lock: bool = False
    seconds: float = 0.0


class WriteLockStatus(Struct, kw_only=True):
    """The cluster's write lock. Only the leader knows its holder."""

    holder: WriteLockRequest | None = None
    waiting: list[WriteLockRequest] = []
    held_back: int = 0  # proposals


class ThreadStatus(Struct, kw_only=True):
    doing: str = ""
    seconds: float = 0.0  # since it began that
    busy: float = 0.0  # seconds in which it was not waiting


class CallQueueStatus(Struct, kw_only=True):
    lengths: dict[str, int] = {}  # by command
    wait: float = 0.0  # of the oldest call


class PrimaryStatus(Struct, kw_only=True):
    """The member whose database server runs the transactions."""

    node_id: str = ""
    address: str = ""
    epoch: int = 0  # the index of the entry that chose it


class ScheduleTimes(Struct, kw_only=True):
    """Unix times of a periodic command."""

    last_success_at: float | None = None  # None if the leader knows of no success
    due_at: float | None = None  # when the next success is expected, or None if an operator has paused the schedule


class VacuumStatus(Struct, kw_only=True):
    """The progress of a node's latest vacuum or, once that is over, its result."""

    is_over: bool = False
    done: int = 0
    total: int = 0
    bytes_before: int | None = None
    bytes: int | None = None
    error: str = ""


class FingerprintStatus(Struct, kw_only=True):
    """The running hash of the database after the entry `index`."""

    index: int = 0
    value: str = ""
    in_sync: dict[str, int] = {}  # peer -> the last index at which it had the same hash


class CertificateExpiry(Struct, kw_only=True):
    node_id: str = ""
    certificate: str = ""
    expires_at: float = 0.0  # Unix time


class Step(TypedDict):
    """A command, and the host to run it on. Subcommands also print these as their next steps."""

    on: str
    run: str


class Found(Struct, kw_only=True):
    """A Condition (conditions.py) that applies, with its texts filled in."""

    name: str = ""
    node_id: str = ""  # empty if it concerns the whole cluster
    text: str = ""
    advice: str = ""
    steps: list[Step] = []
    is_up: bool = False
    exit_code: int = 0
    # What the condition consists of, if more can fail while it lasts. The keys are only compared with earlier ones.
    failures: dict[str, FailureGroup] = {}
