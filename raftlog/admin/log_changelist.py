"""Lets the admin's own change_list.html lay out the Log page, because its markup differs between Django's versions.

Django's ChangeList and list filters require a QuerySet. These classes have what the templates read from them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any
from urllib.parse import urlencode

from django.forms import Media
from django.http import HttpRequest
from django.utils.translation import gettext_lazy as _

from raftlog.admin.log_filter import FilterForm
from raftlog.models import Cluster


class SidebarFilter:
    """A filter that offers `lookups`, as pairs of a value and a label, and a text input if it has an `input_label`."""

    template = "admin/raftlog/cluster/_log_filter.html"

    def __init__(
        self,
        request: HttpRequest,
        parameter_name: str,
        title: str,
        lookups: Iterable[tuple[str, Any]],
        *,
        selected: str | None = None,
        input_label: str = "",
    ) -> None:
        self.parameter_name = parameter_name
        self.title = title
        self.lookups = list(lookups)
        self.selected = request.GET.get(parameter_name, "") if selected is None else selected
        self.input_label = input_label
        self.other_parameters = parameters_without(request, parameter_name)

    def choices(self, changelist: LogChangeList) -> Iterator[dict[str, Any]]:
        for value, label in self.lookups:
            parameters = self.other_parameters | ({self.parameter_name: value} if value else {})
            yield {"display": label, "selected": value == self.selected, "query_string": f"?{urlencode(parameters)}"}


class LogChangeList:
    """The search box and the sidebar. log.html renders the entries."""

    model = Cluster
    opts = Cluster._meta
    has_filters = True
    clear_all_filters_qs = "?"
    search_fields = ("q",)
    search_help_text = _("Searches commands, tables, request IDs and the values that you may see.")
    result_count = full_result_count = None  # counting would read the whole log

    def __init__(self, request: HttpRequest, filters: Iterable[SidebarFilter]) -> None:
        self.filter_specs = list(filters)
        self.query = request.GET.get("q", "")
        self.params = parameters_without(request, "q")
        self.has_active_filters = bool(self.query or self.params)

    def context(self) -> dict[str, Any]:
        return {
            "admin_template": "admin/change_list.html",
            "cl": self,
            "opts": self.opts,
            "media": Media(),
            # Otherwise the template adds an inline style, which a strict Content-Security-Policy refuses.
            "actions_on_top": True,
        }


def parameters_without(request: HttpRequest, name: str) -> dict[str, Any]:
    """Return the parameters that remain when the filter `name` changes. The list then starts at the newest entry."""
    dropped = {name, "before", "object"} if name == "model" else {name, "before"}
    return {key: request.GET[key] for key in FilterForm.base_fields if request.GET.get(key) and key not in dropped}
