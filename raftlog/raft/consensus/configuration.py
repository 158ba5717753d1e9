"""The members of the cluster: voters, learners, and outgoing voters while two configurations overlap (paper §6).

A configuration is a value, and the body of a CONFIGURATION entry. §6: "a server always uses the latest configuration in
its log", committed or not.

A configuration never changes, so any thread may use it.
"""

from collections.abc import Collection, Mapping
from typing import Any, Final

import msgspec

from raftlog.exceptions.consensus import InvalidEntry
from raftlog.raft.consensus.entries import CONFIGURATION

_MEMBER_LISTS: Final = ("voters", "outgoing", "learners", "goal_voters", "goal_members", "newcomers")


class Server(msgspec.Struct, array_like=True, frozen=True):
    """One member. `incarnation` identifies its data directory: 16 bytes in hex, or "" before bootstrap.

    Among the eligible voters, the one with the highest `priority` should lead (priority.py).
    """

    address: str
    incarnation: str = ""
    priority: int = 0


class Configuration(msgspec.Struct, array_like=True, frozen=True):
    """Members of the cluster, by node id.

    Guarantees, tested by check():
    1. `voters`, `outgoing` and `learners` are sorted, have no duplicates, and contain only keys of `servers`.
    2. Every server is either a learner or a voter (incoming or outgoing), but not both.
    3. `outgoing` is empty except while the configuration is joint (Cold,new).
    4. `goal_voters` and `goal_members` are the voters and all servers at the end of a change that is under way. Both
       are empty except during a change, and set whenever the configuration is joint.
    5. `newcomers` are the `goal_voters` that were not members before the change. They leave if it is abandoned.
    6. `servers` are the permanent members. None of the `temporary_learners` is among them, so none can vote.

    `recovered_from` is set only in the first configuration of a cluster that took over another cluster's log, and is
    the ID of that other cluster (`raft recover`, `raft restore`). `shared_index` is set with it: up to that index, this
    log is known to have the entries that the other cluster has committed. `is_adopted` is likewise set only in the
    first configuration of a cluster that began with an existing database (`raft init --adopt`).
    """

    cluster_id: str = ""  # 32 characters, unique to the cluster, or "" until the cluster is formed
    servers: dict[str, Server] = {}
    voters: tuple[str, ...] = ()
    outgoing: tuple[str, ...] = ()
    learners: tuple[str, ...] = ()
    goal_voters: tuple[str, ...] = ()
    goal_members: tuple[str, ...] = ()
    newcomers: tuple[str, ...] = ()
    recovered_from: str = ""
    shared_index: int = 0
    temporary_learners: dict[str, Server] = {}  # only temporary_learners.py changes these
    is_adopted: bool = False
    changed_by: str = ""  # who has asked for this change, for display. Its later steps and release 0.1.0 have no name
    changed_at: int = 0  # for display, in microseconds since the epoch (no_op.py). Release 0.2.0 has no time
    transfer_to: str = ""  # for display: the entry changes no member, and records a requested transfer of leadership

    @property
    def is_joint(self) -> bool:
        return bool(self.outgoing)

    @property
    def can_be_abandoned(self) -> bool:
        """Whether a change is under way whose new voters are still learners."""
        return bool(self.goal_voters) and not self.is_joint

    @property
    def all_voters(self) -> frozenset[str]:
        return frozenset(self.voters) | frozenset(self.outgoing)

    @property
    def all_servers(self) -> dict[str, Server]:
        """All servers that receive the log: the permanent members and the temporary learners."""
        return self.servers | self.temporary_learners

    @property
    def permanent_part(self) -> Configuration:
        """The configuration as an operator sees and changes it: without temporary learners or details of its origin."""
        origin = {"recovered_from": "", "shared_index": 0, "is_adopted": False, "changed_by": ""}
        return msgspec.structs.replace(self, temporary_learners={}, changed_at=0, transfer_to="", **origin)

    def find(self, node_id: str) -> Server | None:
        """Return the permanent member or temporary learner with this ID, or None."""
        return self.servers.get(node_id) or self.temporary_learners.get(node_id)

    def is_voter(self, node_id: str) -> bool:
        return node_id in self.voters or node_id in self.outgoing

    def priority_of(self, node_id: str) -> int:
        server = self.servers.get(node_id)
        return server.priority if server is not None else 0

    # Targets of the changes that operators ask for

    def with_server(self, node_id: str, server: Server, *, voter: bool) -> Configuration:
        """Return a copy with `node_id` added or changed, as a voter or a learner."""
        voters = {*self.voters, node_id} if voter else set(self.voters) - {node_id}
        return self.with_members({**self.servers, node_id: server}, voters)

    def without(self, node_id: str) -> Configuration:
        """Return a copy without `node_id`. Raises KeyError if it is not a member."""
        servers = dict(self.servers)
        del servers[node_id]
        return self.with_members(servers, set(self.voters) - {node_id})

    def with_members(
        self, servers: dict[str, Server], voters: Collection[str], outgoing: tuple[str, ...] = ()
    ) -> Configuration:
        """Return a configuration of this cluster with these members, and with no change under way.

        The servers that do not vote are learners.
        """
        learners = tuple(sorted(servers.keys() - {*voters, *outgoing}))
        return Configuration(self.cluster_id, servers, tuple(sorted(voters)), outgoing, learners)

    def check(self) -> None:
        """Raise InvalidEntry, naming the guarantee that does not hold."""
        for name in _MEMBER_LISTS:
            members = getattr(self, name)
            if list(members) != sorted(set(members)):
                raise _invalid(f"configuration.{name} {members!r} is not sorted or repeats a server")
            if missing := set(members) - set(self.servers):
                raise _invalid(f"configuration.{name} names {sorted(missing)}, not among its servers")
        if overlap := set(self.learners) & self.all_voters:
            raise _invalid(f"{sorted(overlap)} are both learners and voters")
        if overlap := self.temporary_learners.keys() & self.servers.keys():
            raise _invalid(f"{sorted(overlap)} are both temporary learners and permanent members")
        if idle := set(self.servers) - self.all_voters - set(self.learners):
            raise _invalid(f"{sorted(idle)} are neither voters nor learners")
        if non_members := set(self.goal_voters) - set(self.goal_members):
            raise _invalid(f"{sorted(non_members)} are goal voters but not goal members")
        if others := set(self.newcomers) - set(self.goal_voters):
            raise _invalid(f"{sorted(others)} are newcomers but not goal voters")
        if bool(self.goal_members) != bool(self.goal_voters) or (self.is_joint and self.voters != self.goal_voters):
            raise _invalid(
                f"the voters are {self.voters!r} and the goal is {self.goal_voters!r} among {self.goal_members!r}: "
                "the voters of a joint configuration must be its goal"
            )


def _invalid(fault: str) -> InvalidEntry:
    return InvalidEntry(f"{fault}; run the same version of raftlog on all hosts, and report a bug if they do")


def encode_configuration(configuration: Configuration) -> bytes:
    """Return the payload of a CONFIGURATION entry."""
    return bytes([CONFIGURATION]) + msgspec.msgpack.encode(configuration)


def decode_configuration(payload: bytes) -> Configuration:
    """Decode the payload of a CONFIGURATION entry. Raises InvalidEntry if the payload is not a valid configuration."""
    if payload[:1] != bytes([CONFIGURATION]):
        raise _invalid(f"kind {payload[:1].hex()} is not a configuration")
    try:
        configuration = msgspec.msgpack.decode(payload[1:], type=Configuration)
    except msgspec.DecodeError as error:
        raise _invalid(f"configuration entry cannot be decoded: {error}") from error
    configuration.check()
    return configuration


def configuration_as_data(configuration: Configuration) -> dict[str, Any]:
    """Return the permanent part as plain data, for status and for the target of a change."""
    data: dict[str, Any] = {name: list(getattr(configuration, name)) for name in _MEMBER_LISTS}
    servers = {node_id: msgspec.structs.asdict(server) for node_id, server in configuration.servers.items()}
    return data | {"cluster_id": configuration.cluster_id, "servers": servers}


def configuration_from_data(data: Mapping[str, Any]) -> Configuration:
    """Build a configuration from the result of configuration_as_data().

    Raises InvalidEntry if `data` is not a valid configuration.
    """
    try:
        servers = {node_id: Server(**server) for node_id, server in data["servers"].items()}
        lists: dict[str, Any] = {name: tuple(map(str, data[name])) for name in _MEMBER_LISTS}
        configuration = Configuration(cluster_id=str(data["cluster_id"]), servers=servers, **lists)
    except (AttributeError, KeyError, TypeError) as error:
        raise _invalid(f"a configuration of {sorted(data)}: {type(error).__name__} {error}") from error
    configuration.check()
    return configuration
