"""The "Members" page: lists the members and makes membership changes, showing the quorum before and after."""

import logging
from functools import cached_property
from typing import Any, Final

from django import forms
from django.contrib import messages
from django.core.exceptions import PermissionDenied
from django.db import DatabaseError
from django.http import HttpRequest, HttpResponseBase, HttpResponseRedirect

from raftlog.admin.cluster import colours
from raftlog.admin.english_form import EnglishForm
from raftlog.admin.member_actions import accepts_changes, advised_action, is_changing, possible_actions
from raftlog.admin.member_history import history_context
from raftlog.admin.member_outcomes import ChangeState, wait_for_outcome
from raftlog.admin.member_repeats import has_taken_effect
from raftlog.admin.member_tolerance import tolerance_of
from raftlog.admin.pages import may, refuse_unless, render, report_of_cluster, tell
from raftlog.conf import addresses, current_settings
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.proposals import ConfigurationChangeRefused
from raftlog.models import Cluster as ClusterModel
from raftlog.operations.membership.majority import members_up
from raftlog.operations.membership.members import ChangeUnconfirmed, Cluster, describe
from raftlog.operations.status.report import ClusterReport
from raftlog.operations.status.sentences import temporary_learners_sentence
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.templatetags.raftlog_cluster import with_code
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.admin")

LEADER_TIMEOUT: Final = 3.0  # seconds to find the leader
NODE_ID_LENGTH: Final = 64

# Action -> its title.
ACTIONS: Final = {
    "promote": "Make %(node)s a voter",
    "demote": "Make %(node)s a learner",
    "remove": "Remove %(node)s",
    "replace": "Replace %(node)s with %(by)s",
    "transfer": "Transfer leadership to %(node)s",
    "add": "Add %(node)s",
    "abandon": "Abandon the change in progress",
}
LEVELS: Final = {
    ChangeState.DONE: messages.SUCCESS,
    ChangeState.FAILED: messages.ERROR,
    ChangeState.IN_PROGRESS: messages.WARNING,
    ChangeState.UNCONFIRMED: messages.WARNING,
}


class AddressField(forms.CharField):
    def clean(self, value: Any) -> str:
        try:
            return addresses.clean_address(super().clean(value))
        except ValueError as error:
            raise forms.ValidationError("This is not an address: %(error)s.", params={"error": error}) from error


class NodeForm(EnglishForm):
    """The form for adding a node."""

    node_id = forms.CharField(max_length=NODE_ID_LENGTH, label="Node ID", help_text="The new node's NODE_ID.")
    address = AddressField(max_length=200, label="Address", help_text="Its ADDRESS: ws://host:port or wss://host:port.")
    learner = forms.BooleanField(
        required=False, label="Learner", help_text="A learner receives all changes but never votes."
    )


class ReplaceForm(EnglishForm):
    node_id = forms.CharField(widget=forms.HiddenInput)
    by = forms.CharField(max_length=NODE_ID_LENGTH, label="ID of the new node")
    address = AddressField(
        max_length=200,
        label="Address of the new node",
        help_text="Its ADDRESS: ws://host:port or wss://host:port.",
    )


# The actions for which something is typed.
FORMS: Final[dict[str, type[forms.Form]]] = {"add": NodeForm, "replace": ReplaceForm}


def names_in(data: dict[str, Any]) -> dict[str, str]:
    return {"node": str(data.get("node_id", "")), "by": str(data.get("by", ""))}


def title_of(action: str, data: dict[str, Any]) -> str:
    return ACTIONS[action] % names_in(data)


class MembershipChange:
    """A requested action and the resulting membership. Immutable. Raises RaftlogError if the action is impossible."""

    def __init__(self, action: str, data: dict[str, Any], user: str) -> None:
        self.action = action
        self.node_id = str(data.get("node_id", ""))
        self.cluster = Cluster(current_settings(), leader_timeout=LEADER_TIMEOUT, asked_by=f"{user} in the admin")
        self.before = self.cluster.configuration
        self._names = names_in(data)
        self.title = title_of(action, data)
        self.target = self._target(data)
        if self.target is not None:
            self.cluster.refuse_impossible(self.target)

    def _target(self, data: dict[str, Any]) -> Configuration | None:
        """Return the membership after the action, or None if the membership does not change."""
        if self.action == "abandon":
            return None
        if self.action == "add":
            server = self._new_server(self.node_id, str(data["address"]), priority=0)
            return self.before.with_server(self.node_id, server, voter=not data.get("learner"))
        member = self.cluster.member(self.node_id)
        if self.action == "transfer":
            if not member.voter:
                raise ConfigurationChangeRefused(f"{self.node_id} cannot lead. Make it a voter first.")
            return None
        if self.action == "remove":
            return self.before.without(self.node_id)
        if self.action == "replace":
            by = str(data["by"])
            if by == self.node_id:
                message = "To reuse a node ID, which takes two steps, run: manage.py raft replace %(by)s ADDRESS"
                raise ConfigurationChangeRefused(message % self._names)
            server = self._new_server(by, str(data["address"]), self.before.priority_of(self.node_id))
            return self.before.without(self.node_id).with_server(by, server, voter=member.voter)
        return self.before.with_server(self.node_id, self.before.servers[self.node_id], voter=self.action == "promote")

    def _new_server(self, node_id: str, address: str, priority: int) -> Server:
        if node_id in self.before.servers:
            message = (
                "%(node)s is already a member. Choose another node ID or, if it is returning with an empty disk, run: "
                "manage.py raft replace %(node)s ADDRESS"
            )
            raise ConfigurationChangeRefused(message % {"node": node_id})
        return self.cluster.new_server(address, node_id, priority)

    @cached_property
    def quorum(self) -> tuple[str, str]:
        """Describe how many voters may fail before and after the change."""
        after, up = self.target or self.before, members_up(report_of_cluster())
        # A new node counts, because it becomes a voter only once it has caught up.
        new = after.servers.keys() - self.before.servers.keys()
        return tolerance_of(self.before.voters, up), tolerance_of(after.voters, up | new)

    @property
    def summary(self) -> str:
        """Describe the change for the admin history."""
        return f"{ACTIONS[self.action] % self._names}: {describe(self.target or self.before)}"

    def begin(self) -> None:
        """Start the change. Raises RaftlogError."""
        if self.action == "transfer":
            self.cluster.hand_over(self.node_id)
        elif self.action == "abandon":
            self.cluster.abandon()
        elif self.target is not None:
            self.cluster.change_to(self.target)


def view(request: HttpRequest, context: dict[str, Any]) -> HttpResponseBase:
    if request.method == "POST":
        return act(request, context)
    return show(request, context, NodeForm())


def show(request: HttpRequest, context: dict[str, Any], form: forms.Form) -> HttpResponseBase:
    rights = {"may_change": may(request, "change_members"), "may_transfer": may(request, "transfer_leadership")}
    context |= fragment_context(report_of_cluster()) | rights | {"form": form}
    if not context["report"].runs_in_clients:
        context |= history_context()
    return render(request, "members", context, status=400 if form.errors else 200)


def fragment_context(report: ClusterReport) -> dict[str, Any]:
    return {
        "report": report,
        "rows": [(row, possible_actions(row, report), advised_action(row, report)) for row in report.members],
        "accepts_changes": accepts_changes(report),
        "changing": is_changing(report),
        "temporary_learners": temporary_learners_sentence(report),
        **colours(report),
    }


def act(request: HttpRequest, context: dict[str, Any]) -> HttpResponseBase:
    """Ask for confirmation, or carry out what was confirmed."""
    action = request.POST.get("action", "")
    refuse_unless(request, "transfer_leadership" if action == "transfer" else "change_members")
    if action not in ACTIONS:
        tell(request, messages.ERROR, f"{action!r} is not one of the actions {', '.join(ACTIONS)}. Reload the page.")
        return HttpResponseRedirect(request.path)
    typed = {name: value.strip() for name, value in request.POST.dict().items() if isinstance(value, str)}
    data: dict[str, Any] = {"node_id": typed.get("node_id", "")}
    if action == "replace" and "by" not in typed:
        return show_form(request, context, ReplaceForm(initial=data))
    form = FORMS[action](typed) if action in FORMS else None
    if form is not None:
        if not form.is_valid():
            return show_form(request, context, form)
        data = form.cleaned_data

    is_confirmed, title = typed.get("confirmed") == "yes", title_of(action, data)
    row = None
    try:
        change = MembershipChange(action, data, request.user.get_username())
        if not is_confirmed:
            return render(
                request, "confirm", context | {"change": change, "data": {**data, "action": action}, "live_path": ""}
            )
        row = begin_and_record(request, change)
    except RaftlogError as error:
        if not (is_confirmed and has_taken_effect(action, data)):
            return show_refusal(request, context, form, title, error)
    outcome = wait_for_outcome(action, data)
    if row is not None:
        complete(row, f"{change.summary} ({outcome})")
    tell(request, LEVELS[outcome.state], f"{title}: {outcome}.")
    return HttpResponseRedirect(request.path)  # works with any AdminSite


def show_form(request: HttpRequest, context: dict[str, Any], form: forms.Form) -> HttpResponseBase:
    if isinstance(form, ReplaceForm):
        return render(request, "replace", context | {"form": form, "live_path": ""}, status=400 if form.errors else 200)
    return show(request, context, form)


def show_refusal(
    request: HttpRequest, context: dict[str, Any], form: forms.Form | None, title: str, error: RaftlogError
) -> HttpResponseBase:
    if form is not None:
        form.add_error(None, with_code(error))
        return show_form(request, context, form)
    tell(request, messages.ERROR, f"{title}: {error}")
    return HttpResponseRedirect(request.path)


def begin_and_record(request: HttpRequest, change: MembershipChange) -> Any:
    """Record the change in the admin history, start it, and return the record, which then says whether it has started.

    If this process dies in between, the record still says "requested", and so shows who wanted the change, and the log
    shows whether the change was made. Nothing is changed without a record. Raises RaftlogError.
    """
    try:
        row = record(request, change, f"{change.summary} (requested)")
    except (DatabaseError, RaftlogError) as error:
        message = (
            "Nothing was done: the admin history cannot be written (%(error)s). "
            "Commands such as `manage.py raft remove` work without it."
        )
        raise ConfigurationChangeRefused(message % {"error": error}) from error
    try:
        change.begin()
    except RaftlogError as error:
        outcome = "not confirmed" if isinstance(error, ChangeUnconfirmed) else "failed"
        complete(row, f"{change.summary} ({outcome}: {error})")
        raise
    complete(row, f"{change.summary} (started)")
    return row


def record(request: HttpRequest, change: MembershipChange, message: str) -> Any:
    """Write a row into the admin's history. The row is durable when this returns."""
    # Imported here, because the standalone dashboard uses this module in projects without these apps.
    from django.contrib.admin.models import CHANGE, LogEntry  # noqa: PLC0415
    from django.contrib.contenttypes.models import ContentType  # noqa: PLC0415

    if not request.user.is_authenticated:
        raise PermissionDenied("the admin history requires a user: log in first")
    return LogEntry.objects.create(
        user_id=request.user.pk,
        content_type_id=ContentType.objects.get_for_model(ClusterModel, for_concrete_model=False).pk,
        object_id=change.node_id,
        object_repr=f"member {change.node_id}" if change.node_id else "cluster",
        action_flag=CHANGE,
        change_message=message,
    )


def complete(row: Any, message: str) -> None:
    """Add the outcome to the row. If that fails, the row stays as it was and a warning is logged."""
    row.change_message = message
    try:
        row.save(update_fields=["change_message"])
    except (DatabaseError, RaftlogError) as error:
        logger.warning(
            "could not record the outcome in the admin history: %s: %s. Check it with `manage.py raft members`",
            message,
            error,
            extra=log_fields("history_incomplete", about=message, reason=str(error)),
        )
