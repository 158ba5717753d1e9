"""CONDITIONS lists everything that can be wrong with a node or the cluster, with the commands that mend it.

`raft status`, the admin's Cluster page, metrics and docs/operations.md use its texts. diagnosis.py finds out which
conditions apply. Nothing here changes, so any thread may use it.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from django.conf import settings as django_settings

from raftlog.conf import parse_address

READABLE: Final = "W012"  # the system check for messages that others can read
HOW_TO_ENCRYPT: Final = (
    "Run `manage.py raft certificates` on each host; then, host by host, write wss:// instead of ws:// into "
    "RAFTLOG['MEMBERS'] and start the node again."
)
HOW_TO_SILENCE: Final = f"Where the network is encrypted by itself (WireGuard), silence raftlog.{READABLE}."

# Instead of a command: end the process of `raft run` there (SIGTERM; where that does nothing, SIGKILL).
STOP: Final = "stop the node"


class Condition(NamedTuple):
    """One thing that can be wrong. Texts may hold {node}, {address}, {detail}, and {member}, which can act for all.

    A step is "host$ command". The steps are in order. Without steps there is nothing to type, and `advice` says why.
    """

    text: str
    advice: str = ""
    steps: tuple[str, ...] = ()
    # Whether a voter with this condition counts as up: it votes, keeps the log, and serves its host.
    is_up: bool = False
    # A regular expression for the text in which the node itself reports this problem. {detail} is the whole text.
    # "": the node does not report it.
    reported_as: str = ""


_ENDED: Final = "does not run: {detail}"
_RAFT: Final = "python manage.py raft"
_STOP: Final = f"{{node}}$ {STOP}"
_RUN: Final = f"{{node}}$ {_RAFT} run"
_ADOPT: Final = f"{{node}}$ {_RAFT} init --adopt"
_ADD: Final = f"{{member}}$ {_RAFT} add {{node}} {{address}}"
_REPLACE: Final = f"{{member}}$ {_RAFT} replace {{node}} {{address}}"
_REPAIR_LOG: Final = f"{{node}}$ {_RAFT} repair --execute"
_REPAIR_DATABASE: Final = f"{{node}}$ {_RAFT} repair --database"
_REJOIN: Final = f"{{node}}$ {_RAFT} recover --rejoin"

CONDITIONS: Final[dict[str, Condition]] = {
    # Nodes that do not answer
    "unreachable": Condition("cannot be reached: {detail}", steps=(_RUN,)),
    "hangs": Condition(
        "accepts connections and does not answer: its process or its disk hangs, or its host is overloaded",
        "If it stays so:",
        (_STOP, _RUN),
    ),
    "wrong_secret": Condition(
        "has another secret than {detail}: they refuse each other",
        'Give all hosts the same SECRET_KEY (or RAFTLOG["SECRET_KEYS"]), then start it again:',
        (_STOP, _RUN),
    ),
    "wrong_name": Condition(
        "is of a cluster of another name: {detail}",
        'Give all hosts the same RAFTLOG["CLUSTER"], then start it again:',
        (_STOP, _RUN),
    ),
    "stranger": Condition(
        "is not at its address, where {detail} answers",
        'Write its address into RAFTLOG["MEMBERS"] of its own host, then start it again:',
        (_STOP, _RUN),
    ),
    # This host's node does not run. It has left the reason in its folder (storage/data_directory.py).
    "ended": Condition(_ENDED, "Mend that, then start it again:", (_RUN,)),
    "address_in_use": Condition(_ENDED, "End the program that listens there, then start it again:", (_RUN,)),
    "wrong_folder": Condition(
        _ENDED,
        "Mend NODE_ID, CLUSTER or DATA_DIR in its settings, then start it again. (Where they are right now, it is "
        "the folder that is not: raft recover --rejoin sets it aside, and asks first.)",
        (_RUN,),
    ),
    "database_unusable": Condition(_ENDED, "Let it make the database anew:", (_REPAIR_DATABASE, _RUN)),
    "log_unusable": Condition(
        _ENDED, "Cut the log before the damage; the others have what is lost:", (_REPAIR_LOG, _RUN)
    ),
    "log_lost": Condition(_ENDED, "Let it join again, with nothing:", (_REJOIN, _RUN, _REPLACE)),
    "only_log_lost": Condition(_ENDED, "Its database is what there is. Begin a new log with it:", (_ADOPT, _RUN)),
    "not_adopted": Condition(
        _ENDED,
        "Make them the first state of the cluster, on one host only; it says what follows on the others. (Where "
        "another host has done so, this one joins it with nothing: raft recover --rejoin.)",
        (_ADOPT, _RUN),
    ),
    "not_adopted_here": Condition(
        _ENDED,
        "{member} has begun the cluster. Let this host join it with nothing; what {member} does not have is counted, "
        "and asked for. (To begin anew with these rows instead, stop the other nodes, then: raft init --adopt.)",
        (_REJOIN, _RUN, _ADD),
    ),
    "removed": Condition(_ENDED, "To take it in again, with nothing:", (_REJOIN, _RUN, _ADD)),
    # Nodes that are not members, or not as the log has them
    "waits_to_be_added": Condition("waits to be added to the cluster", steps=(_ADD,)),
    "never_added": Condition(
        "is in RAFTLOG['MEMBERS'] of this host, but was never added to the cluster, or was removed; it does not answer",
        "Start and add it, or take it out of MEMBERS:",
        (_RUN, _ADD),
    ),
    "emptied": Condition(
        "has another folder than the member that the log knows, so it does not count",
        "Where the old folder is gone, take it in anew:",
        (_REPLACE,),
    ),
    "other_cluster": Condition(
        "belongs to another cluster (id {detail})",
        "Where this one was recovered or restored without it, let it join with nothing:",
        (_STOP, _REJOIN, _RUN, _ADD),
    ),
    "runs_twice": Condition(
        "runs twice, as {detail}: its machine or folder was copied",
        "The others refuse the copy. It must never run while the member is down, so set its folder aside:",
        (f"the copy of {{node}}$ {STOP}", f"the copy of {{node}}$ {_RAFT} recover --rejoin"),
        is_up=True,
    ),
    "moved": Condition(
        "is at {address}, and the log has {detail}", "The leader writes it into the log, once there is one.", is_up=True
    ),
    "older_code": Condition(
        "does not know {detail}, which no host may propose until it does",
        "Install the code that has it on its host, then start it again:",
        (_STOP, _RUN),
        is_up=True,
    ),
    "wrong_clock": Condition(
        "has a clock that is {detail}",
        "Log time does not follow it, but what its host dates by itself does. Let the network set it:",
        ("{node}$ timedatectl set-ntp true",),
        is_up=True,
    ),
    # Members that the others do not hear
    "silent": Condition(
        "is not heard by the leader: {detail}", "See the network between the two, and whether one is overloaded."
    ),
    "cut_off": Condition("does not hear the leader, {member}", "See the network between the two."),
    # Problems that a node reports itself. The first expression that matches counts.
    "disk_full": Condition(
        "{detail}", "Make room on its host; it goes on by itself.", reported_as=r"^the disk is full"
    ),
    "disk_stalled": Condition(
        "{detail}", "Look at its host's disk; it goes on by itself.", reported_as=r"^the disk is not responding"
    ),
    "repairing": Condition("{detail}", "It votes again once it has what its disk had lost.", reported_as=r"^repairing"),
    "log_damaged": Condition("{detail}", steps=(_STOP, _REPAIR_LOG, _RUN), reported_as=r"^its log is damaged"),
    "diverged_by_command": Condition(
        "{detail}",
        "Mend the command on all hosts first; then:",
        (_STOP, f"{{node}}$ {_RAFT} repair --database --from-peers", _RUN),
        reported_as=r"database has diverged.* the command ",
    ),
    "diverged": Condition("{detail}", steps=(_STOP, _REPAIR_DATABASE, _RUN), reported_as=r"database has diverged"),
    "unknown_entry": Condition(
        "{detail}",
        "Install the code that has it on its host, then start it again:",
        (_STOP, _RUN),
        reported_as=r"\bentry \d+(:| is) .*(does not know|code differs|cannot apply)",
    ),
    "snapshot_needed": Condition("{detail}", "It pulls one by itself.", reported_as=r"a snapshot is needed$"),
    "write_lock_held": Condition(
        "{detail}",
        "Let that process go on, or end it:",
        ("{node}$ kill -CONT {pid}",),
        reported_as=r"kill -CONT (?P<pid>\d+)",
    ),
    "database_damaged": Condition(
        "{detail}",
        "Let it make the database anew:",
        (_STOP, _REPAIR_DATABASE, _RUN),
        reported_as=r"^apply: .*(database disk image is malformed|file is not a database)",
    ),
    "apply_fails": Condition("{detail}", "It tries again by itself.", reported_as=r"^apply: "),
    "problem": Condition("{detail}", reported_as=""),
    # Nodes that are well
    "warning": Condition("{detail}", is_up=True),
    "behind": Condition("is {detail} entries behind", "It catches up by itself while it runs.", is_up=True),
    "disk_nearly_full": Condition(
        "has a disk that is over 95 % full", "Make room, or let the log be compacted earlier.", is_up=True
    ),
    # The cluster
    "not_formed": Condition("The first election needs all of the first members: start {detail} too."),
    "no_majority": Condition(
        "No majority: start the nodes of {detail}.",
        'Where hosts have new addresses, write those into RAFTLOG["MEMBERS"] on each host, and start the nodes again. '
        "Only if {detail} will never come back, go on without, as a new cluster:",
        (f"{{member}}$ {STOP}", f"{{member}}$ {_RAFT} recover --execute", f"{{member}}$ {_RAFT} run"),
    ),
    "all_diverged": Condition(
        "None of the databases is as the log made it: something else has written to them.",
        "End every process that uses them with another ENGINE. Then begin anew with the rows of one host, the one that "
        "was written to; it says what follows on the others:",
        (f"{{member}}$ {STOP}", f"{{member}}$ {_RAFT} init --adopt", f"{{member}}$ {_RAFT} run"),
    ),
    "time_ahead": Condition(
        "The log's time is {detail} ahead of the members' clocks.",
        "It runs at half speed until it is right. To set it back at once:",
        (f"{{member}}$ {_RAFT} time --set-back",),
        is_up=True,
    ),
    "mixed_releases": Condition(
        "The hosts have different database releases: {detail}.",
        "They may compute different values for generated columns and indexes. Install one release on all hosts, and "
        "then check with `manage.py raft digest`.",
        is_up=True,
    ),
    "election": Condition("An election is going on.", "It takes a second or two.", is_up=True),
    "readable": Condition(
        "Anybody who sees the network can read every row that is written: {detail}.",
        f"{HOW_TO_ENCRYPT} {HOW_TO_SILENCE}",
        is_up=True,
    ),
}


def raft_step(node_id: str, arguments: str) -> dict[str, str]:
    """One step outside of any condition, in the same form."""
    return {"on": node_id, "run": f"{_RAFT} {arguments}"}


def describe_condition(name: str, node_id: str = "", **fields: Any) -> dict[str, Any]:
    """A condition that applies, in the form of `raft status --json`. `node_id`: "" if it is about the cluster."""
    condition = CONDITIONS[name]
    fields = {"node": node_id, "address": "", "member": node_id, "detail": ""} | fields
    steps = []
    for step in condition.steps:
        on, _, run = step.format_map(fields).partition("$ ")
        steps.append({"on": on, "run": run})
    return {
        "name": name,
        "node_id": node_id,
        "text": condition.text.format_map(fields),
        "advice": condition.advice.format_map(fields),
        "steps": steps,
        "is_up": condition.is_up,
    }


def readable_on_the_wire(addresses: Iterable[str]) -> list[str]:
    """The members' addresses to which other hosts send in clear text; none if W012 is silenced."""
    if f"raftlog.{READABLE}" in django_settings.SILENCED_SYSTEM_CHECKS:
        return []
    others = [address for address in addresses if address and not _is_on_this_host(address)]
    return [address for address in others if address.startswith("ws://")] if len(others) > 1 else []


def _is_on_this_host(address: str) -> bool:
    host = parse_address(address)[1]
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
