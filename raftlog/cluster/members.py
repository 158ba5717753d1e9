"""Changes the members, for verbs and the admin: finds the leader, asks it for the change, and waits for the end."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from raftlog.cluster.ask import ask, fetch_status
from raftlog.cluster.status import in_directory
from raftlog.conf import Settings, parse_address
from raftlog.consensus.configuration import Configuration, configuration_as_data, configuration_from_data
from raftlog.exceptions import ConfigurationChangeRefused, NodeUnavailable, RaftlogError
from raftlog.runtime import clock

POLL_INTERVAL: Final = 0.1  # seconds between two looks at a change under way


class ChangeUnconfirmed(RaftlogError):
    """The leader has not said in time that the change is done. It may have begun, and may still end."""


class Cluster:
    """The cluster as its leader sees it. One thread uses it, and only refresh() changes its fields.

    The methods raise ConfigurationChangeRefused if the change cannot be made, and ChangeUnconfirmed if its end is not
    known. If no leader answers within `patience` seconds, refresh() raises NodeUnavailable.
    """

    def __init__(self, settings: Settings, *, patience: float = 10.0) -> None:
        self.settings = settings
        self._patience = patience
        # The leader's status, as of the last refresh().
        self.status: dict[str, Any] = {}
        # Where the leader answered. None: through this host's socket, or not found yet.
        self._address: str | None = None
        self.refresh()

    def refresh(self) -> None:
        """Ask the present leader for its status."""
        deadline = clock.monotonic() + self._patience
        while reason := self._ask_leader():
            if clock.monotonic() >= deadline:
                raise NodeUnavailable(f"{reason}. `manage.py raft status` shows who can be reached.")
            clock.sleep(POLL_INTERVAL)

    def _ask_leader(self) -> str:
        """Returns why no leader answered. "" means that one did, and that `status` is its answer."""
        reasons, asked = [], set()
        for address in self._places():
            if address in asked:
                continue
            asked.add(address)
            try:
                status = fetch_status(self.settings, address)
                if status["role"] != "leader" and status["leader_id"] in status["members"]:
                    leader = status["members"][status["leader_id"]]
                    address = leader.get("found_at") or leader["address"]
                    status = fetch_status(self.settings, address)
            except (RaftlogError, OSError) as error:
                reasons.append(f"{address or 'the local node'}: {error}")
                continue
            if status["role"] == "leader":
                self.status, self._address = status, address
                return ""
            reasons.append(f"{status['node_id']} knows no leader")
        return f"No leader answers ({'; '.join(reasons)})"

    def _places(self) -> Iterator[str | None]:
        """Addresses of nodes that may lead, or may know the leader. The log is read last, because that is slow."""
        yield from (self._address, None, *self.settings.members.values())
        known = self.status or in_directory(self.settings)
        yield from (member["address"] for member in known.get("members", {}).values())

    @property
    def leader_id(self) -> str:
        return str(self.status["node_id"])

    @property
    def members(self) -> dict[str, dict[str, Any]]:
        members: dict[str, dict[str, Any]] = self.status["members"]
        return members

    @property
    def configuration(self) -> Configuration:
        return configuration_from_data(self.status["configuration"])

    def member(self, node_id: str) -> dict[str, Any]:
        if node_id not in self.members:
            raise ConfigurationChangeRefused(
                f"{node_id} is no member; the members are {', '.join(self.members)}. Name one of them"
            )
        return self.members[node_id]

    def present_or_former_member(self, node_id: str) -> dict[str, Any]:
        """As member(), but an earlier run of the same command may have removed it already."""
        return self.status["former_members"].get(node_id) or self.member(node_id)

    def settle(self, timeout: float) -> None:
        """Wait until no change is under way. The leader completes a change even if its command was killed."""
        deadline = clock.monotonic() + timeout
        while self.configuration.goal_voters or not self.status["configuration_committed"]:
            self._look_again(deadline, timeout)

    def request(self, name: str, arguments: Mapping[str, Any]) -> Any:
        """Ask the leader."""
        try:
            return ask(self.settings, name, dict(arguments), target=self._address, timeout=self._patience)
        except NodeUnavailable as error:
            raise ChangeUnconfirmed(
                f"{self.leader_id} gave no answer, and may have done it: {error}. See `manage.py raft members` first"
            ) from error
        except RaftlogError as error:
            raise ConfigurationChangeRefused(
                f"{self.leader_id} refused: {error}. See `manage.py raft members`"
            ) from error

    def hand_over(self, to: str, asked_by: str) -> str:
        """Make the leader hand over to the voter `to`, or to the best voter if that is "". Returns the voter's id."""
        asked_by = f"{asked_by} on {socket.gethostname()}"
        return str(self.request("transfer", {"to": to, "asked_by": asked_by})["to"])

    def refuse_impossible(self, target: Configuration) -> None:
        """Raise if `target` has no voter, changes nothing, or has no majority that answers the leader."""
        if not target.voters:
            raise ConfigurationChangeRefused("refused: nobody would be left to vote. Leave or add one voter at least")
        if target == self.configuration:
            raise ConfigurationChangeRefused(f"it is so already: {describe(target)}. Nothing needs to be done")
        down = [n for n in target.voters if n != self.leader_id and not self.members.get(n, {}).get("connected", True)]
        if 2 * len(down) >= len(target.voters):
            raise ConfigurationChangeRefused(
                f"refused: the voters would be {', '.join(target.voters)}. But {', '.join(sorted(down))} cannot be "
                "reached now, so nothing could be written any more. Bring them back first, or remove those instead."
            )

    def change_to(self, target: Configuration) -> None:
        """Begin the change."""
        arguments = {"target": configuration_as_data(target), "based_on": self.status["configuration_index"]}
        self.request("change_members", arguments)

    def follow(self, target: Configuration, timeout: float, on_progress: Callable[[int, int, str], None]) -> None:
        """Return once `target` is in force and committed.

        While a new voter catches up, `on_progress` gets the entries that it has, the entries of the leader, and its id.
        """
        deadline = clock.monotonic() + timeout
        self.refresh()
        while not self._is_done(target):
            joining = set(self.configuration.goal_voters) - set(self.configuration.voters)
            if joining:
                lag, node_id = max((self.members[node_id]["lag"] or 0, node_id) for node_id in joining)
                on_progress(self.status["last_index"] - lag, self.status["last_index"], node_id)
            self._look_again(deadline, timeout)

    def _look_again(self, deadline: float, timeout: float) -> None:
        if clock.monotonic() >= deadline:
            raise ChangeUnconfirmed(
                f"it is not done after {timeout:g} s and goes on: {describe(self.configuration)}. "
                "Follow it with `manage.py raft members`; `raft members --abandon` gives it up."
            )
        clock.sleep(POLL_INTERVAL)
        self.refresh()

    def _is_done(self, target: Configuration) -> bool:
        configuration = self.configuration
        if configuration == target:
            return bool(self.status["configuration_committed"])
        if not configuration.goal_voters:
            raise ConfigurationChangeRefused(
                f"the change was given up, or another came first; now: {describe(configuration)}. The output of "
                f"`raft run` on {self.leader_id} says why."
            )
        return False

    def incarnation_at(self, address: str, node_id: str) -> str:
        """The incarnation of the node that answers at `address`. Raises if that node cannot join this cluster."""
        try:
            parse_address(address)
        except ValueError as error:
            text = f"the address {address!r}: {error}; write ws://host:port or wss://host:port"
            raise ConfigurationChangeRefused(text) from error
        try:
            status = fetch_status(self.settings, address, timeout=5.0)
        except (RaftlogError, OSError) as error:
            text = f"no node answers at {address}: {error}. Start `manage.py raft run` there first."
            raise ConfigurationChangeRefused(text) from error
        if status["node_id"] != node_id:
            raise ConfigurationChangeRefused(
                f"the node at {address} is {status['node_id']}, not {node_id}: correct the address or the id"
            )
        if status["cluster_id"] not in ("", self.configuration.cluster_id):
            raise ConfigurationChangeRefused(
                f"the node at {address} belongs to another cluster ({status['cluster_id']}). To let it join this one, "
                "stop it, then `manage.py raft recover --rejoin` there, which says what only that host has, and start "
                "it again"
            )
        return str(status["incarnation"])


def describe(configuration: Configuration) -> str:
    text = f"voters {', '.join(configuration.voters)}"
    if configuration.learners:
        text += f"; learners {', '.join(configuration.learners)}"
    if configuration.goal_voters:
        text += f"; on the way to the voters {', '.join(configuration.goal_voters)}"
    return text


def tolerance(voters: int) -> str:
    """How many of the voters may fail, in words."""
    if voters == 1:
        return "1 voter, which must not be lost"
    return f"{voters} voters, of which {(voters - 1) // 2 or 'none'} may be lost"
