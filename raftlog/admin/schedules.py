"""The "Schedules" page: each periodic command with its last outcome and its next time."""

from functools import partial
from typing import Final

from django.contrib import admin, messages
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponse
from django.utils.html import format_html

from raftlog.admin.confirmed_actions import ConfirmedActionsAdmin, breakable, formatted_time
from raftlog.apply.metadata.tables import Schedule
from raftlog.utils import clock
from raftlog.utils.english import counted

# Every process imports the admin, but few show these pages.
lazy from raftlog.admin import call_outcomes
lazy from raftlog.commands.scheduling import periodic, schedule

NO_NEXT_TIME: Final = {
    "paused": "Paused by %(user)s at %(paused_at)s",
    "suspended": "Suspended at %(paused_at)s, because its call has ended the leader twice. Fix that, and resume it",
    "held_back": "Held back until %(time)s, because the clock was set back. Reset it to resume",
    "undeclared": "Not in this release",
}


class ScheduleAdmin(ConfirmedActionsAdmin):
    actions = ("run_now", "pause", "resume", "reset")
    fields = list_display = ("name", "cron", "last_outcome", "next_time")
    list_display_links = None
    ordering = ("command",)

    @admin.display(description="command")
    def name(self, record: Schedule) -> str:
        return breakable(record.command)

    @admin.display(description="schedule")
    def cron(self, record: Schedule) -> str:
        if not record.expression:
            return self.get_empty_value_display()
        return format_html("<span><code>{}</code> {}</span>", record.expression, record.time_zone)

    @admin.display(description="last outcome")
    def last_outcome(self, record: Schedule) -> str:
        if not record.last_run_at:
            return "Has not run yet"
        error, time = record.last_error.rpartition(".")[2], formatted_time(record.last_run_at)
        if not record.last_error:
            return f"Succeeded at {time}"
        return format_html('<span class="rl-failed">{}</span>', f"Failed with {error} at {time}")

    @admin.display(description="next time")
    def next_time(self, record: Schedule) -> str:
        state, time = _state_of(record), formatted_time(record.next_at)
        if state == "active":
            return time
        if state == "undeclared" and record.paused_at:
            return "Not in this release, and paused"
        return NO_NEXT_TIME[state] % {
            "time": time,
            "user": record.paused_by,
            "paused_at": formatted_time(record.paused_at),
        }

    @admin.action(description="Run selected schedules now", permissions=["run"])
    def run_now(self, request: HttpRequest, queryset: QuerySet[Schedule]) -> HttpResponse | None:
        if undeclared := next((record for record in queryset if _state_of(record) == "undeclared"), None):
            text = f"Nothing was run, because this release has no schedule of {undeclared.command}."
            self.report(request, text, messages.ERROR)
            return None
        if not request.POST.get("post"):
            return self.confirmation(request, queryset, "run_now", "Run these commands now?")
        self.log_each(request, queryset, "Asked to run it now.")
        earlier_runs = dict(queryset.values_list("pk", "last_run_at"))
        for command in earlier_runs:
            periodic.run_now(queryset.db, command, schedule.cluster_time())
        outcomes = call_outcomes.wait_for(partial(call_outcomes.of_schedules, queryset.db, earlier_runs))
        self.report_calls(request, outcomes)
        return None

    @admin.action(description="Pause selected schedules", permissions=["run"])
    def pause(self, request: HttpRequest, queryset: QuerySet[Schedule]) -> HttpResponse | None:
        if not request.POST.get("post"):
            return self.confirmation(request, queryset, "pause", "Pause these schedules?")
        self.log_each(request, queryset, "Asked to pause it.")
        count = periodic.pause(queryset, schedule.cluster_time(), str(request.user.get_username() or request.user.pk))
        self.report(request, f"{counted(count, 'schedule was', 'schedules were')} paused.")
        return None

    @admin.action(description="Resume selected schedules", permissions=["run"])
    def resume(self, request: HttpRequest, queryset: QuerySet[Schedule]) -> None:
        self.log_each(request, queryset, "Asked to resume it.")
        count = periodic.resume(queryset, schedule.cluster_time())
        self.report(request, f"{counted(count, 'schedule was', 'schedules were')} resumed.")

    @admin.action(description="Reset selected schedules", permissions=["cancel"])
    def reset(self, request: HttpRequest, queryset: QuerySet[Schedule]) -> HttpResponse | None:
        if not request.POST.get("post"):
            return self.confirmation(request, queryset, "reset", "Reset these schedules?")
        self.log_each(request, queryset, "Asked to reset it.")
        count = periodic.reset(queryset)
        self.report(request, f"{counted(count, 'schedule was', 'schedules were')} reset.")
        return None


def _state_of(record: Schedule) -> str:
    return periodic.states({record.command: record}, clock.wall_microseconds())[record.command]
