"""The "Scheduled calls" pages: the waiting and failed calls, which a member of the staff can run or cancel."""

from typing import Any, Final

import msgspec
from django.contrib import admin, messages
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponse
from django.utils.html import format_html
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext

from raftlog.admin.confirmed_actions import ConfirmedActionsAdmin, formatted_time
from raftlog.apply.failures import read_failure
from raftlog.apply.metadata.tables import ScheduledCall
from raftlog.commands.registry import registry
from raftlog.commands.scheduling.scheduled_states import ORDERING, in_state, state_of
from raftlog.utils import clock

# Every process imports the admin, but few show these pages.
lazy from raftlog.admin.log_values import readable
lazy from raftlog.commands.scheduling import schedule, schedule_table
lazy from raftlog.commands.values import codec, named
lazy from raftlog.operations.inspection.redacting_reader import redact_call
lazy from raftlog.operations.inspection.scheduled_calls import describe_scheduled
lazy from raftlog.operations.inspection.secrets import without_secrets

LISTED_CHARACTERS: Final = 100  # of a call's arguments, in the list
STATE_NAMES: Final = {
    "waiting": _("Waiting"),
    "retrying": _("Retrying"),
    "overdue": _("Overdue"),
    "failed": _("Failed"),
}

type Calls = QuerySet[ScheduledCall]


class StateFilter(admin.SimpleListFilter):
    title = _("state")
    parameter_name = "state"

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, Any]]:
        return list(STATE_NAMES.items())

    def queryset(self, request: HttpRequest, queryset: Calls) -> Calls:
        state = self.value() or ""
        return in_state(queryset, state, clock.wall_microseconds()) if state in STATE_NAMES else queryset


class CommandFilter(admin.SimpleListFilter):
    """Offers this release's commands, because asking the table for the names would read the whole table."""

    title = _("command")
    parameter_name = "command"

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, Any]]:
        return [(name, name) for name in registry.known()]

    def queryset(self, request: HttpRequest, queryset: Calls) -> Calls:
        return queryset.filter(command=self.value()) if self.value() else queryset


class ScheduledCallAdmin(ConfirmedActionsAdmin):
    """Keys, arguments and actors require the permission `read_arguments`, and messages a superuser (rule: secrets)."""

    actions = ("run_now", "cancel")
    list_filter = (StateFilter, CommandFilter)
    ordering = ORDERING
    search_help_text = _("Finds the calls with exactly this key.")
    change_form_template = "admin/raftlog/scheduledcall/call.html"

    def get_list_display(self, request: HttpRequest) -> tuple[str, ...]:
        return ("__str__", "due", "state", *(("key", "short_arguments") if _may_read_arguments(request) else ()))

    def get_fields(self, request: HttpRequest, obj: Any = None) -> tuple[str, ...]:
        user: Any = request.user
        shows_failure = obj and obj.failure and user.is_superuser
        private = ("key", "arguments", "context", "actor", *(("traceback",) if shows_failure else ()))
        return ("command", "due", "state", "failed_attempts", *(private if _may_read_arguments(request) else ()))

    def get_search_fields(self, request: HttpRequest) -> tuple[str, ...]:
        return ("key",) if _may_read_arguments(request) else ()

    def get_search_results(self, request: HttpRequest, queryset: Calls, search_term: str) -> tuple[Calls, bool]:
        """Django would split a key at its spaces."""
        is_search = search_term and _may_read_arguments(request)
        return queryset.filter(key=search_term) if is_search else queryset, False

    def lookup_allowed(self, lookup: str, value: str, request: HttpRequest | None = None) -> bool:
        """A filter in the URL, such as `key__startswith`, would reveal a hidden value character by character."""
        return lookup in (StateFilter.parameter_name, CommandFilter.parameter_name)

    def render_change_form(self, request: HttpRequest, context: dict[str, Any], *args: Any, **kwargs: Any) -> Any:
        context["has_run_permission"] = self.has_run_permission(request)
        context["has_cancel_permission"] = self.has_cancel_permission(request)
        return super().render_change_form(request, context, *args, **kwargs)

    # Columns

    @admin.display(description=_("run after"))
    def due(self, call: ScheduledCall) -> str:
        return formatted_time(call.run_after)

    @admin.display(description=_("state"))
    def state(self, call: ScheduledCall) -> str:
        state = STATE_NAMES[state_of(call, clock.wall_microseconds())]
        if not call.failure:
            return str(state)
        name = read_failure(bytes(call.failure)).name.rpartition(".")[2]
        if not call.failed_at:
            return _("%(state)s: attempt %(number)d of %(limit)d ended with %(error)s") % {
                "state": state,
                "number": call.failed_attempts,
                "limit": len(schedule_table.RETRY_PAUSES) + 1,
                "error": name,
            }
        text = _("Failed with %(error)s at %(time)s") % {"error": name, "time": formatted_time(call.failed_at)}
        return format_html('<span class="rl-failed">{}</span>', text)

    @admin.display(description=_("arguments"))
    def short_arguments(self, call: ScheduledCall) -> str:
        text = ", ".join(_arguments_of(call))
        return text if len(text) <= LISTED_CHARACTERS else f"{text[:LISTED_CHARACTERS]}…"

    @admin.display(description=_("arguments"))
    def arguments(self, call: ScheduledCall) -> str:
        return format_html("<pre>{}</pre>", "\n".join(_arguments_of(call)))

    @admin.display(description=_("context"))
    def context(self, call: ScheduledCall) -> str:
        if (body := _body_of(call)) is None:
            return self.get_empty_value_display()
        values = {name: value for name, value in body.context.items() if name != "actor"}
        return format_html("<pre>{}</pre>", "\n".join(_shown(call, values)))

    @admin.display(description=_("scheduled by"))
    def actor(self, call: ScheduledCall) -> str:
        body = _body_of(call)
        if body is None or body.actor is None:
            return self.get_empty_value_display()
        parts = [(_("user %s"), body.actor.user), (_("request %s"), body.actor.request_id)]
        return ", ".join(text % value for text, value in parts if value)

    @admin.display(description=_("traceback"))
    def traceback(self, call: ScheduledCall) -> str:
        redact_call(described := describe_scheduled(call))
        message, traceback = described["message"], described["traceback"]
        text = traceback if message in traceback else f"{traceback}\n{message}"
        return format_html("<pre>{}</pre>", text.strip() or _("Hidden, because the call may involve a secret."))

    # Actions

    @admin.action(description=_("Run selected calls now"), permissions=["run"])
    def run_now(self, request: HttpRequest, queryset: Calls) -> HttpResponse | None:
        if not request.POST.get("post"):
            return self.confirmation(request, queryset, "run_now", _("Run these calls now?"))
        self.log_each(request, queryset, "Asked to run it now.")
        count = schedule_table.run_now(queryset, schedule.cluster_time())
        self._report(request, count, ngettext("%d call is now due.", "%d calls are now due.", count))
        return None

    @admin.action(description=_("Cancel selected calls"), permissions=["cancel"])
    def cancel(self, request: HttpRequest, queryset: Calls) -> HttpResponse | None:
        if not request.POST.get("post"):
            return self.confirmation(request, queryset, "cancel", _("Cancel these calls?"))
        self.log_each(request, queryset, "Asked to cancel it.")
        count = schedule_table.cancel_all(queryset)
        self._report(request, count, ngettext("%d call was cancelled.", "%d calls were cancelled.", count))
        return None

    def _report(self, request: HttpRequest, count: int, text: str) -> None:
        self.message_user(request, text % count)
        if (missed := len(request.POST.getlist(ACTION_CHECKBOX_NAME)) - count) > 0:
            text = ngettext(
                "%d call had already run or been cancelled.", "%d calls had already run or been cancelled.", missed
            )
            self.message_user(request, text % missed, messages.WARNING)


def _may_read_arguments(request: HttpRequest) -> bool:
    user: Any = request.user
    return bool(user.has_perm("raftlog.read_arguments"))


def _arguments_of(call: ScheduledCall) -> list[str]:
    if (body := _body_of(call)) is None:
        return [str(_("(stored by a newer release)"))]
    return _shown(call, named.plain(body.arguments))


def _shown(call: ScheduledCall, values: dict[str, Any]) -> list[str]:
    return [f"{name}={readable(value)!r}" for name, value in without_secrets(call.command, values).items()]


def _body_of(call: ScheduledCall) -> codec.CommandBody | None:
    try:
        return codec.decode_command(call.body)
    except msgspec.DecodeError:
        return None
