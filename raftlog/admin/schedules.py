"""The "Schedules" page: each periodic command with its last outcome and its next time."""

from typing import Final

from django.contrib import admin, messages
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponse
from django.utils.html import format_html
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext

from raftlog.admin.confirmed_actions import ConfirmedActionsAdmin, formatted_time
from raftlog.apply.metadata.tables import Schedule
from raftlog.utils import clock

# Every process imports the admin, but few show these pages.
lazy from raftlog.commands.scheduling import periodic, schedule

NO_NEXT_TIME: Final = {
    "paused": _("Paused by %(user)s at %(paused_at)s"),
    "suspended": _("Suspended at %(paused_at)s, because its call has ended the leader twice. Fix that, and resume it"),
    "held_back": _("Held back until %(time)s, because the clock was set back. Reset it to resume"),
    "undeclared": _("Not in this release"),
}


class ScheduleAdmin(ConfirmedActionsAdmin):
    actions = ("run_now", "pause", "resume", "reset")
    fields = list_display = ("command", "cron", "last_outcome", "next_time")
    list_display_links = None
    ordering = ("command",)

    @admin.display(description=_("schedule"))
    def cron(self, record: Schedule) -> str:
        if not record.expression:
            return self.get_empty_value_display()
        return format_html("<span><code>{}</code> {}</span>", record.expression, record.time_zone)

    @admin.display(description=_("last outcome"))
    def last_outcome(self, record: Schedule) -> str:
        if not record.last_run_at:
            return str(_("Has not run yet"))
        values = {"error": record.last_error.rpartition(".")[2], "time": formatted_time(record.last_run_at)}
        if not record.last_error:
            return _("Succeeded at %(time)s") % values
        return format_html('<span class="rl-failed">{}</span>', _("Failed with %(error)s at %(time)s") % values)

    @admin.display(description=_("next time"))
    def next_time(self, record: Schedule) -> str:
        state, time = _state_of(record), formatted_time(record.next_at)
        if state == "active":
            return time
        if state == "undeclared" and record.paused_at:
            return str(_("Not in this release, and paused"))
        return NO_NEXT_TIME[state] % {
            "time": time,
            "user": record.paused_by,
            "paused_at": formatted_time(record.paused_at),
        }

    @admin.action(description=_("Run selected schedules now"), permissions=["run"])
    def run_now(self, request: HttpRequest, queryset: QuerySet[Schedule]) -> HttpResponse | None:
        if undeclared := next((record for record in queryset if _state_of(record) == "undeclared"), None):
            text = _("Nothing was run, because this release has no schedule of %s.") % undeclared.command
            self.message_user(request, text, messages.ERROR)
            return None
        if not request.POST.get("post"):
            return self.confirmation(request, queryset, "run_now", _("Run these commands now?"))
        self.log_each(request, queryset, "Asked to run it now.")
        commands = list(queryset.values_list("pk", flat=True))
        for command in commands:
            periodic.run_now(queryset.db, command, schedule.cluster_time())
        count = len(commands)
        self.message_user(request, ngettext("%d call is now due.", "%d calls are now due.", count) % count)
        return None

    @admin.action(description=_("Pause selected schedules"), permissions=["run"])
    def pause(self, request: HttpRequest, queryset: QuerySet[Schedule]) -> HttpResponse | None:
        if not request.POST.get("post"):
            return self.confirmation(request, queryset, "pause", _("Pause these schedules?"))
        self.log_each(request, queryset, "Asked to pause it.")
        count = periodic.pause(queryset, schedule.cluster_time(), str(request.user.get_username() or request.user.pk))
        self.message_user(request, ngettext("%d schedule was paused.", "%d schedules were paused.", count) % count)
        return None

    @admin.action(description=_("Resume selected schedules"), permissions=["run"])
    def resume(self, request: HttpRequest, queryset: QuerySet[Schedule]) -> None:
        self.log_each(request, queryset, "Asked to resume it.")
        count = periodic.resume(queryset, schedule.cluster_time())
        self.message_user(request, ngettext("%d schedule was resumed.", "%d schedules were resumed.", count) % count)

    @admin.action(description=_("Reset selected schedules"), permissions=["cancel"])
    def reset(self, request: HttpRequest, queryset: QuerySet[Schedule]) -> HttpResponse | None:
        if not request.POST.get("post"):
            return self.confirmation(request, queryset, "reset", _("Reset these schedules?"))
        self.log_each(request, queryset, "Asked to reset it.")
        count = periodic.reset(queryset)
        self.message_user(request, ngettext("%d schedule was reset.", "%d schedules were reset.", count) % count)
        return None


def _state_of(record: Schedule) -> str:
    return periodic.states({record.command: record}, clock.wall_microseconds())[record.command]
