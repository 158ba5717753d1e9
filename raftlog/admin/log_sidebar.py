"""The links and forms that change the filters of the "Log" page. Django's list filters require a QuerySet."""

from collections.abc import Iterable, Iterator
from typing import Any
from urllib.parse import urlencode

from django.http import HttpRequest

from raftlog.admin.log_filter import FilterForm


class SidebarFilter:
    """A filter that offers `lookups`, as pairs of a value and a label, and a text input if it has an `input_label`."""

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

    def choices(self) -> Iterator[dict[str, Any]]:
        for value, label in self.lookups:
            parameters = self.other_parameters | ({self.parameter_name: value} if value else {})
            yield {"display": label, "selected": value == self.selected, "query_string": f"?{urlencode(parameters)}"}


def parameters_without(request: HttpRequest, name: str) -> dict[str, Any]:
    """Return the parameters that remain when the filter `name` changes. The list then starts at the newest entry."""
    dropped = {name, "before", "object"} if name == "model" else {name, "before"}
    return {key: request.GET[key] for key in FilterForm.base_fields if request.GET.get(key) and key not in dropped}
