"""The "Scheduled calls" pages: the waiting and failed calls, which a member of the staff can run or cancel."""

from functools import partial
from typing import Any, Final

import msgspec
from django.contrib import admin, messages
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponse
from django.utils.html import format_html

from raftlog.admin.confirmed_actions import ConfirmedActionsAdmin, breakable, formatted_time
from raftlog.apply.failures import read_failure
from raftlog.apply.metadata.tables import ScheduledCall
from raftlog.commands.registry import registry
from raftlog.commands.scheduling.scheduled_states import ORDERING, in_state, state_of
from raftlog.utils import clock
from raftlog.utils.english import counted

# Every process imports the admin, but few show these pages.
lazy from raftlog.admin import call_outcomes
lazy from raftlog.admin.log_sentences import user_names
lazy from raftlog.admin.log_values import readable
lazy from raftlog.admin.row_access import RowAccess
lazy from raftlog.commands.scheduling import schedule, schedule_table
lazy from raftlog.commands.values import codec, named
lazy from raftlog.operations.inspection.redacting_reader import redact_call
lazy from raftlog.operations.inspection.scheduled_calls import describe_scheduled
lazy from raftlog.operations.inspection.secrets import without_secrets

LISTED_CHARACTERS: Final = 100  # of a call's arguments, in the list
STATE_NAMES: Final = {
    "waiting": "Waiting",
    "retrying": "Retrying",
    "overdue": "Overdue",
    "failed": "Failed",
}

type Calls = QuerySet[ScheduledCall]


class StateFilter(admin.SimpleListFilter):
    title = "state"
    parameter_name = "state"

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, Any]]:
        return list(STATE_NAMES.items())

    def queryset(self, request: HttpRequest, queryset: Calls) -> Calls:
        state = self.value() or ""
        return in_state(queryset, state, clock.wall_microseconds()) if state in STATE_NAMES else queryset


class CommandFilter(admin.SimpleListFilter):
    """Offers this release's commands, because asking the table for the names would read the whole table."""

    title = "command"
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
    search_help_text = "Finds the calls with exactly this key."
    change_form_template = "admin/raftlog/scheduledcall/call.html"

    def get_list_display(self, request: HttpRequest) -> tuple[str, ...]:
        return ("call", "due", "state", *(("key", "short_arguments") if _may_read_arguments(request) else ()))

    def get_fields(self, request: HttpRequest, obj: Any = None) -> tuple[str, ...]:
        user: Any = request.user
        shows_failure = obj and obj.failure and user.is_superuser
        private = ("key", "arguments", "context", "actor", *(("traceback",) if shows_failure else ()))
        return ("command", "due", "state", "failed_attempts", *(private if _may_read_arguments(request) else ()))

    def get_search_fields(self, request: HttpRequest) -> tuple[str, ...]:
        return ("key",) if _may_read_arguments(request) else ()

    def get_search_results(self, request: HttpRequest, queryset: Calls, search_term: str) -> tuple[Calls, bool]:
        """Find the calls whose key is the whole search term, if the user may read arguments.

        Django's own search would split a key at its spaces.
        """
        is_search = search_term and _may_read_arguments(request)
        return queryset.filter(key=search_term) if is_search else queryset, False

    def lookup_allowed(self, lookup: str, value: str, request: HttpRequest | None = None) -> bool:
        """Allow only the lookups of the page's two filters.

        Another filter in the URL, such as `key__startswith`, would reveal a hidden value character by character.
        """
        return lookup in (StateFilter.parameter_name, CommandFilter.parameter_name)

    def get_object(self, request: HttpRequest, object_id: str, from_field: str | None = None) -> Any:
        """Return the call, with the name of its user as the Log shows it.

        The name is added here, because a column has no request to check permissions with.
        """
        call: Any = super().get_object(request, object_id, from_field)
        body = _body_of(call) if call is not None and _may_read_arguments(request) else None
        if body is not None and body.actor is not None and body.actor.user:
            call.actor_name = user_names(RowAccess(request), [body.actor.user])[body.actor.user]
        return call

    def render_change_form(self, request: HttpRequest, context: dict[str, Any], *args: Any, **kwargs: Any) -> Any:
        context["has_run_permission"] = self.has_run_permission(request)
        context["has_cancel_permission"] = self.has_cancel_permission(request)
        return super().render_change_form(request, context, *args, **kwargs)

    # Columns

    @admin.display(description="scheduled call")
    def call(self, call: ScheduledCall) -> str:
        return breakable(str(call))

    @admin.display(description="run after")
    def due(self, call: ScheduledCall) -> str:
        return formatted_time(call.run_after)

    @admin.display(description="state")
    def state(self, call: ScheduledCall) -> str:
        state = STATE_NAMES[state_of(call, clock.wall_microseconds())]
        if not call.failure:
            return state
        name = read_failure(bytes(call.failure)).name.rpartition(".")[2]
        if not call.failed_at:
            limit = len(schedule_table.RETRY_PAUSES) + 1
            return f"{state}: attempt {call.failed_attempts} of {limit} ended with {name}"
        text = f"Failed with {name} at {formatted_time(call.failed_at)}"
        return format_html('<span class="rl-failed">{}</span>', text)

    @admin.display(description="arguments")
    def short_arguments(self, call: ScheduledCall) -> str:
        text = ", ".join(_arguments_of(call))
        return text if len(text) <= LISTED_CHARACTERS else f"{text[:LISTED_CHARACTERS]}…"

    @admin.display(description="arguments")
    def arguments(self, call: ScheduledCall) -> str:
        return format_html("<pre>{}</pre>", "\n".join(_arguments_of(call)))

    @admin.display(description="context")
    def context(self, call: ScheduledCall) -> str:
        if (body := _body_of(call)) is None:
            return self.get_empty_value_display()
        values = {name: value for name, value in body.context.items() if name != "actor"}
        return format_html("<pre>{}</pre>", "\n".join(_shown(call, values)))

    @admin.display(description="scheduled by")
    def actor(self, call: ScheduledCall) -> str:
        body = _body_of(call)
        if body is None or body.actor is None:
            return self.get_empty_value_display()
        user, request_id = body.actor.user, body.actor.request_id
        parts = [getattr(call, "actor_name", user), request_id and f"request {request_id}"]
        return ", ".join(filter(None, parts))

    @admin.display(description="traceback")
    def traceback(self, call: ScheduledCall) -> str:
        redact_call(described := describe_scheduled(call))
        message, traceback = described["message"], described["traceback"]
        text = traceback if message in traceback else f"{traceback}\n{message}"
        return format_html("<pre>{}</pre>", text.strip() or "Hidden, because the call may involve a secret.")

    # Actions

    @admin.action(description="Run selected calls now", permissions=["run"])
    def run_now(self, request: HttpRequest, queryset: Calls) -> HttpResponse | None:
        if not request.POST.get("post"):
            return self.confirmation(request, queryset, "run_now", "Run these calls now?")
        self.log_each(request, queryset, "Asked to run it now.")
        keys = call_outcomes.calls_that_will_run(queryset)
        count = schedule_table.run_now(queryset, schedule.cluster_time())
        if count == len(keys):
            self.report_calls(request, call_outcomes.wait_for(partial(call_outcomes.of_calls, queryset.db, keys)))
        else:  # there are too many to follow, or some have gone meanwhile
            self.report_calls(request, call_outcomes.CallOutcomes(succeeded=0, errors=[], unfinished=count))
        self._report_missed(request, count)
        return None

    @admin.action(description="Cancel selected calls", permissions=["cancel"])
    def cancel(self, request: HttpRequest, queryset: Calls) -> HttpResponse | None:
        if not request.POST.get("post"):
            return self.confirmation(request, queryset, "cancel", "Cancel these calls?")
        self.log_each(request, queryset, "Asked to cancel it.")
        count = schedule_table.cancel_all(queryset)
        self.report(request, f"{counted(count, 'call was', 'calls were')} cancelled.")
        self._report_missed(request, count)
        return None

    def _report_missed(self, request: HttpRequest, count: int) -> None:
        if (missed := len(request.POST.getlist(ACTION_CHECKBOX_NAME)) - count) > 0:
            text = f"{counted(missed, 'call', 'calls')} had already run or been cancelled."
            self.report(request, text, messages.WARNING)


def _may_read_arguments(request: HttpRequest) -> bool:
    user: Any = request.user
    return bool(user.has_perm("raftlog.read_arguments"))


def _arguments_of(call: ScheduledCall) -> list[str]:
    if (body := _body_of(call)) is None:
        return ["(stored by a newer release)"]
    return _shown(call, named.plain(body.arguments))


def _shown(call: ScheduledCall, values: dict[str, Any]) -> list[str]:
    return [f"{name}={readable(value)!r}" for name, value in without_secrets(call.command, values).items()]


def _body_of(call: ScheduledCall) -> codec.CommandBody | None:
    try:
        return codec.decode_command(call.body)
    except msgspec.DecodeError:
        return None
