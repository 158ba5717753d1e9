"""The page "Members": the members of the cluster, and changes of them, with the quorum before and after.

Each view runs on the thread of its request.
"""

from __future__ import annotations

import logging
from typing import Any, Final

from django import forms
from django.contrib import messages
from django.core.exceptions import PermissionDenied
from django.db import DatabaseError
from django.http import HttpRequest, HttpResponseBase, HttpResponseRedirect

from raftlog import conf
from raftlog.admin.cluster import colours
from raftlog.admin.pages import may, refuse_unless, render, report_of_cluster
from raftlog.cluster.members import ChangeUnconfirmed, Cluster, describe, tolerance
from raftlog.conf import load_settings
from raftlog.consensus.configuration import Configuration, Server
from raftlog.exceptions import ConfigurationChangeRefused, RaftlogError
from raftlog.log_fields import log_fields
from raftlog.models import Cluster as ClusterModel

logger = logging.getLogger("raftlog.admin")

PATIENCE: Final = 3.0  # seconds to find the leader
NODE_ID_LENGTH: Final = 64

# Action on a member -> its title.
ACTIONS: Final = {
    "promote": "Make {0} a voter",
    "demote": "Make {0} a learner",
    "remove": "Remove {0}",
    "replace": "Replace {0}",
    "transfer": "Hand leadership over to {0}",
    "add": "Add {0}",
    "abandon": "Give up the change that is under way",
}


class NodeForm(forms.Form):
    """The form for a node that is to be added."""

    node_id = forms.CharField(max_length=NODE_ID_LENGTH, label="Node id", help_text="NODE_ID of the new node")
    address = forms.CharField(
        max_length=200, label="Address", help_text="its ADDRESS, ws://host:port or wss://host:port"
    )
    learner = forms.BooleanField(required=False, label="Learner", help_text="it gets everything and never votes")

    def clean_address(self) -> str:
        address = str(self.cleaned_data["address"])
        try:
            conf.parse_address(address)
        except ValueError as error:
            raise forms.ValidationError(f"{error}; write ws://host:port or wss://host:port") from error
        return address


class Change:
    """One action of one request, and the members after it. Never changed. Raises RaftlogError if it is impossible."""

    def __init__(self, action: str, data: dict[str, Any]) -> None:
        if action not in ACTIONS:
            raise ConfigurationChangeRefused(
                f"{action!r} is no action; there are {', '.join(ACTIONS)}. Reload the page"
            )
        self.action = action
        self.node_id = str(data.get("node_id", ""))
        self.cluster = Cluster(load_settings(), patience=PATIENCE)
        self.before = self.cluster.configuration
        self.title = ACTIONS[action].format(self.node_id)  # _target() may say more
        self.target = self._target(data)
        if self.target is not None:
            self.cluster.refuse_impossible(self.target)

    def _target(self, data: dict[str, Any]) -> Configuration | None:
        """The members after the action. None: they stay as they are."""
        if self.action == "abandon":
            return None
        if self.action == "add":
            server = self._new_server(self.node_id, str(data["address"]), priority=0)
            return self.before.with_server(self.node_id, server, voter=not data.get("learner"))
        member = self.cluster.member(self.node_id)
        if self.action == "transfer":
            if not member["voter"]:
                raise ConfigurationChangeRefused(f"{self.node_id} cannot lead: make it a voter first")
            return None
        if self.action == "remove":
            return self.before.without(self.node_id)
        if self.action == "replace":
            by = str(data["by"])
            if by == self.node_id:
                raise ConfigurationChangeRefused(
                    f"a node that comes back under the same name takes two steps: manage.py raft replace {by} ADDRESS"
                )
            self.title = f"Replace {self.node_id} by {by}"
            server = self._new_server(by, str(data["address"]), self.before.priority_of(self.node_id))
            return self.before.without(self.node_id).with_server(by, server, voter=member["voter"])
        return self.before.with_server(self.node_id, self.before.servers[self.node_id], voter=self.action == "promote")

    def _new_server(self, node_id: str, address: str, priority: int) -> Server:
        if node_id in self.before.servers:
            raise ConfigurationChangeRefused(
                f"{node_id} is a member already; give another node id. If it comes back with an empty disk, run "
                f"manage.py raft replace {node_id} ADDRESS"
            )
        return Server(address, self.cluster.incarnation_at(address, node_id), priority)

    @property
    def quorum(self) -> tuple[str, str]:
        """How many voters may fail before the change, and after it, in words."""
        return tolerance(len(self.before.voters)), tolerance(len((self.target or self.before).voters))

    @property
    def words(self) -> str:
        """The change in words, for the history."""
        return f"{self.title}: {describe(self.target or self.before)}"

    def carry_out(self, asked_by: str) -> None:
        """Begin the change. Raises RaftlogError."""
        if self.action == "transfer":
            self.cluster.hand_over(self.node_id, f"{asked_by} in the admin")
        elif self.action == "abandon":
            self.cluster.request("abandon_change", {})
        elif self.target is not None:
            self.cluster.change_to(self.target)


def view(request: HttpRequest, context: dict[str, Any]) -> HttpResponseBase:
    if request.method == "POST":
        return act(request, context)
    return show(request, context, NodeForm())


def show(request: HttpRequest, context: dict[str, Any], form: NodeForm) -> HttpResponseBase:
    rights = {"may_change": may(request, "change_members"), "may_transfer": may(request, "transfer_leadership")}
    context |= fragment_context(report_of_cluster()) | rights | {"form": form}
    return render(request, "members", context, status=400 if form.errors else 200)


def fragment_context(report: dict[str, Any]) -> dict[str, Any]:
    configuration = report["configuration"]
    changing = bool(configuration and configuration["goal_voters"])
    return {"report": report, "changing": changing, **colours(report)}


def act(request: HttpRequest, context: dict[str, Any]) -> HttpResponseBase:
    """Ask for confirmation, or carry out what was confirmed."""
    action = request.POST.get("action", "")
    refuse_unless(request, "transfer_leadership" if action == "transfer" else "change_members")
    data: dict[str, Any] = {name: request.POST.get(name, "") for name in ("node_id", "by", "address")}
    if action == "add":
        form = NodeForm(request.POST)
        if not form.is_valid():
            return show(request, context, form)
        data = form.cleaned_data
    if action == "replace" and not data["address"]:
        return render(request, "replace", context | {"node_id": data["node_id"], "live_path": ""})
    try:
        change = Change(action, data)
        if request.POST.get("confirmed") != "yes":
            return render(
                request, "confirm", context | {"change": change, "data": {**data, "action": action}, "live_path": ""}
            )
        begin_and_record(request, change)
    except RaftlogError as error:
        messages.error(request, str(error))
    else:
        messages.success(request, f"{change.title}: begun. This page follows it.")
    return HttpResponseRedirect(request.path)  # of whichever AdminSite


def begin_and_record(request: HttpRequest, change: Change) -> None:
    """Write a row into the admin's history, carry the change out, and complete the row with the outcome.

    If this process dies in between, the row still says "asked for". So it is known who wanted the change, and the log
    says whether it was made. Without a row nothing is changed. Raises RaftlogError.
    """
    try:
        row = record(request, change, f"{change.words} (asked for)")
    except (DatabaseError, RaftlogError) as error:
        hint = "commands such as `manage.py raft remove` work without it"
        raise ConfigurationChangeRefused(
            f"Nothing was done: the admin's history cannot be written ({error}); {hint}."
        ) from error
    try:
        change.carry_out(request.user.get_username())
    except RaftlogError as error:
        outcome = "not confirmed" if isinstance(error, ChangeUnconfirmed) else "failed"
        complete(row, f"{change.words} ({outcome}: {error})")
        raise
    complete(row, f"{change.words} (begun)")


def record(request: HttpRequest, change: Change, said: str) -> Any:
    """Write a row into the admin's history. The row is durable when this returns."""
    # Imported here, because `raft dashboard-url` uses this module in projects without these apps.
    from django.contrib.admin.models import CHANGE, LogEntry
    from django.contrib.contenttypes.models import ContentType

    if not request.user.is_authenticated:
        raise PermissionDenied("the history needs a user: log in first")
    return LogEntry.objects.create(
        user_id=request.user.pk,
        content_type_id=ContentType.objects.get_for_model(ClusterModel, for_concrete_model=False).pk,
        object_id=change.node_id,
        object_repr=f"member {change.node_id}" if change.node_id else "cluster",
        action_flag=CHANGE,
        change_message=said,
    )


def complete(row: Any, said: str) -> None:
    """Add the outcome to the row. If that fails, the row stays "asked for", and the log has a warning."""
    row.change_message = said
    try:
        row.save(update_fields=["change_message"])
    except (DatabaseError, RaftlogError) as error:
        logger.warning(
            "the history does not say how this went: %s: %s. See the members with `manage.py raft members`",
            said,
            error,
            extra=log_fields("history_incomplete", about=said, reason=str(error)),
        )
