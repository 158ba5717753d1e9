"""Explains why a node cannot start, and what to do about it, for `raft run` and `raft check-host`."""

from typing import Final

from django.db import DatabaseError

from raftlog import conf
from raftlog.apply.failures import is_damage
from raftlog.exceptions.apply import DatabaseNotAdopted
from raftlog.exceptions.storage import DatabaseExchanged, IdentityMismatch, LogDamaged, LogLost, OtherDatabase
from raftlog.exceptions.transport import AddressInUse
from raftlog.management.output import in_plain_text
from raftlog.operations.recovery.elsewhere import find_member
from raftlog.operations.status.conditions import describe_condition, steps_for_temporary_learner
from raftlog.raft.log.data_directory import METADATA
from raftlog.snapshots.unreplicated import members_ever, newest_entry

# Maps each startup error to the condition in operations/status/conditions.py that explains how to fix that error.
CONDITIONS: Final[dict[type, str]] = {
    AddressInUse: "address_in_use",
    DatabaseExchanged: "database_unusable",
    DatabaseNotAdopted: "not_adopted",
    IdentityMismatch: "wrong_directory",
    LogDamaged: "log_unusable",
    LogLost: "log_lost",
    OtherDatabase: "other_database",
}


def refusal_message(settings: conf.Settings, condition: str, reason: str, member: str) -> str:
    found = describe_condition(condition, settings.node_id, address=settings.address, member=member, detail=reason)
    if settings.is_temporary:
        found.steps = steps_for_temporary_learner(found.steps)
    return in_plain_text(found)


def refusal(settings: conf.Settings, error: Exception) -> tuple[str, str, str]:
    """Explain why the node did not start: return the condition's name, the reason, and a member that can help."""
    condition, reason = condition_of(error), f"{type(error).__name__}: {error}"
    member = next((each for each in settings.members if each != settings.node_id), settings.node_id)
    if condition == "log_lost":
        condition, member = _after_lost_log(settings, member)
    if condition == "all_logs_may_be_lost":
        reason += _describe_newest_entry(settings)
    if isinstance(error, DatabaseNotAdopted):
        reason, founder = error.found, find_member(settings)
        if founder is not None:
            return "not_adopted_here", reason, founder.node_id
    return condition, reason, member


def _after_lost_log(settings: conf.Settings, member: str) -> tuple[str, str]:
    """Return the condition and the member that can help. Adopting a copy of a larger cluster would split it."""
    if founder := find_member(settings):
        is_member = founder.lists_this_host or settings.is_temporary
        return "log_lost" if is_member else "not_adopted_here", founder.node_id
    try:
        members = members_ever(settings.database)
    except DatabaseError:
        return "log_lost", member
    if len(members) == 1 and not settings.is_temporary:
        return "only_log_lost", member
    if member == settings.node_id:  # the cluster has grown beyond MEMBERS
        member = next((each for each in members if each != member), member)
    return "log_lost" if settings.is_temporary or not members else "all_logs_may_be_lost", member


def _describe_newest_entry(settings: conf.Settings) -> str:
    """Return the sentence by which the operator finds the host with the newest rows."""
    try:
        return f". Its database reaches entry {newest_entry(settings.database)}"
    except DatabaseError as error:
        return f". Its database cannot be read ({error})"


def condition_of(error: Exception) -> str:
    """Return the condition (operations/status/conditions.py) that explains how to fix this error."""
    if isinstance(error, DatabaseError) and is_damage(error):
        return "database_unusable"
    if isinstance(error, LogDamaged) and error.path.endswith(f"/{METADATA}"):
        return "log_lost"  # without the metadata, the directory's owner is unknown
    return next((CONDITIONS[kind] for kind in type(error).__mro__ if kind in CONDITIONS), "ended")
