"""The base of the pages of scheduled calls and of schedules, whose rows only confirmed actions can change."""

import datetime
import re
from typing import Any, ClassVar, Final

from django.contrib import admin, messages
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.contrib.admin.options import ActionLocation
from django.db import connections, transaction
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.template.response import TemplateResponse
from django.urls import URLPattern
from django.utils import dateformat, timezone
from django.utils.html import escape
from django.utils.safestring import SafeString
from django.utils.text import capfirst

from raftlog.admin.base import ReadOnlyAdmin
from raftlog.commands.context import EPOCH
from raftlog.conf import current_settings
from raftlog.exceptions.database import DatabaseLocked, TransactionConflict
from raftlog.utils.english import marked_as_english

# Every process imports the admin, but few show these pages.
lazy from raftlog.admin import call_outcomes
lazy from raftlog.commands.scheduling.schedule_table import operator_transaction

CONFIRMED_ROWS: Final = 20  # that the confirmation page names


class ConfirmedActionsAdmin(ReadOnlyAdmin):
    """A ModelAdmin whose rows can be changed only through actions that ask for confirmation.

    Django's own page for deleting would report success even if a call has run meanwhile.
    """

    change_list_template = "admin/raftlog/change_list.html"
    sortable_by = ()
    show_full_result_count = False
    show_facets = admin.ShowFacets.NEVER

    class Media:
        css: ClassVar = {"all": ["raftlog/scheduled.css"]}
        js = ("raftlog/english.js", "raftlog/submit_once.js", "raftlog/labelled_cells.js")

    def get_urls(self) -> list[URLPattern]:
        """Return the admin's URLs, with each view exempt from ATOMIC_REQUESTS.

        With ATOMIC_REQUESTS, an action would have read first, and could not wait for the running call.
        """
        patterns = super().get_urls()
        for pattern in patterns:
            for alias in connections:
                pattern.callback = transaction.non_atomic_requests(using=alias)(pattern.callback)
        return patterns

    def get_queryset(self, request: HttpRequest) -> QuerySet[Any]:
        return super().get_queryset(request).using(current_settings().database)

    def get_actions(self, request: HttpRequest, action_location: ActionLocation = ActionLocation.CHANGE_LIST) -> Any:
        """Leave out the site's global actions, because an export would show the values that the pages hide."""
        actions = super().get_actions(request, action_location=action_location)
        return {name: action for name, action in actions.items() if name in (self.actions or ())}

    def changelist_view(self, request: HttpRequest, extra_context: dict[str, Any] | None = None) -> HttpResponse:
        """Show the list with an English title and selection count, which Django would otherwise translate."""
        title = capfirst(self.opts.verbose_name_plural)
        response = super().changelist_view(request, {"title": title, **(extra_context or {})})
        context = getattr(response, "context_data", None) or {}
        if "cl" in context:
            context["selection_note"] = f"0 of {len(context['cl'].result_list)} selected"
            context["selection_note_all"] = f"All {context['cl'].result_count:,} selected"
        return response

    def render_change_form(self, request: HttpRequest, context: dict[str, Any], *args: Any, **kwargs: Any) -> Any:
        context["title"] = capfirst(self.opts.verbose_name)
        context["adminform"].form.label_suffix = ":"  # Django has translated it
        return super().render_change_form(request, context, *args, **kwargs)

    def report(self, request: HttpRequest, text: str, level: int = messages.SUCCESS) -> None:
        self.message_user(request, marked_as_english(text), level)

    def report_calls(self, request: HttpRequest, outcomes: call_outcomes.CallOutcomes) -> None:
        for text, level in call_outcomes.sentences(outcomes):
            self.report(request, text, level)

    def response_action(self, request: HttpRequest, *args: Any, **kwargs: Any) -> Any:
        """Run an action, and show an error message if a running command keeps it from finishing.

        An action waits for as long as this release lets a call run, but the leader's release may allow longer.
        """
        try:
            return super().response_action(request, *args, **kwargs)
        except DatabaseLocked, TransactionConflict:
            text = "A command is still running, so this could not be finished. Check the list, and try again."
            self.report(request, text, messages.ERROR)
            return HttpResponseRedirect(request.get_full_path())

    def has_cancel_permission(self, request: HttpRequest) -> bool:
        return self.has_view_permission(request) and admin.ModelAdmin.has_delete_permission(self, request)

    def has_run_permission(self, request: HttpRequest) -> bool:
        """Return whether the user may run or pause, which takes the model's change permission."""
        return self.has_view_permission(request) and admin.ModelAdmin.has_change_permission(self, request)

    def log_each(self, request: HttpRequest, queryset: QuerySet[Any], text: str) -> None:
        with operator_transaction(queryset.db):  # on SQLite, the history needs the lock that the running call holds
            for row in queryset.only("command")[:CONFIRMED_ROWS]:
                self.log_change(request, row, text)

    def confirmation(self, request: HttpRequest, queryset: QuerySet[Any], action: str, title: Any) -> HttpResponse:
        request.current_app = self.admin_site.name
        context = self.admin_site.each_context(request) | {
            "title": title,
            "action": action,
            "opts": self.opts,
            "count": queryset.count(),
            "rows": queryset.only("command")[:CONFIRMED_ROWS],
            "checkbox_name": ACTION_CHECKBOX_NAME,
            "selected": request.POST.getlist(ACTION_CHECKBOX_NAME),
            "select_across": request.POST.get("select_across", "0"),
        }
        return TemplateResponse(request, f"admin/raftlog/{self.opts.model_name}/confirm.html", context)


def breakable(name: str) -> SafeString:
    """Escape a command's name, and let a line break after its dots and underscores instead of inside a word."""
    return SafeString(re.sub(r"(?<=[._])", "<wbr>", escape(name)))


def formatted_time(log_time: int) -> str:
    moment = timezone.localtime(EPOCH + datetime.timedelta(microseconds=log_time))
    return dateformat.format(moment, "Y-m-d H:i:sO")
