"""The "Log" page: a sentence for each command and transaction, newest first, laid out like a change list."""

from collections.abc import Iterable
from contextlib import suppress
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

from django.apps import apps
from django.contrib.auth import get_user_model
from django.core.exceptions import ValidationError
from django.db import router
from django.db.models import Model
from django.http import HttpRequest, HttpResponseBase
from django.utils.text import capfirst

from raftlog import parts
from raftlog.admin.log_filter import ALL, FILTERED_OUTCOMES, KINDS, FilterForm, LogFilter
from raftlog.admin.log_reader import log_unreadable, open_reader
from raftlog.admin.log_sentences import (
    OUTCOMES,
    is_own_model,
    listed_rows,
    listed_values,
    rows_with_values,
    shows_username,
    user_names,
    users_named,
    users_of,
    without_bookkeeping,
    worded,
)
from raftlog.admin.log_sidebar import SidebarFilter, parameters_without
from raftlog.admin.log_values import FieldDisplay
from raftlog.admin.pages import render
from raftlog.admin.permissions import visibility_for
from raftlog.admin.row_access import RowAccess
from raftlog.admin.visible_rows import restrict_changes
from raftlog.commands.registry import registry
from raftlog.conf import Settings, current_settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.inspection.entries import Visibility
from raftlog.utils.english import english_text

PAGE_ENTRIES: Final = 50
SEARCH_TIME: Final = 0.3  # seconds after which a page shows what it has found. log.js then continues the search


def view(request: HttpRequest, context: dict[str, Any]) -> HttpResponseBase:
    settings, access, form = current_settings(), RowAccess(request), FilterForm(request.GET)
    visible = visibility_for(access)
    context |= {"form": form, "entries": [], "problem": ""}
    items: list[dict[str, Any]] = []
    user = ""
    if form.is_valid():
        user = key_of_user(access, form.cleaned_data["actor"])
        wanted = LogFilter(form.cleaned_data, user, access)
        try:
            items, bounds = search(settings, wanted, form.cleaned_data["before"], access)
            context |= bounds
        except (RaftlogError, OSError) as error:
            context["problem"] = log_unreadable(error)
    display = FieldDisplay(access)
    display.look_up(change for item in items for change in rows_with_values(item))
    names = user_names(access, [user, *users_of(items)])
    context |= {
        "entries": [worded(item, names) | {"rows": listed_values(item, display)} for item in items],
        "sees_actors": visible.arguments,
        "filters": list(filters(request, settings, visible, names, user)),
        "query": request.GET.get("q", ""),
        "filter_parameters": parameters_without(request, "q"),
    }
    return render(request, "log", context, status=200 if form.is_valid() else 400)


def key_of_user(access: RowAccess, given: str) -> str:
    """Return the key of the user with this key or, if the viewer may see it, with this username."""
    if not given:
        return ""
    with suppress(ValidationError, ValueError):  # it is not a key
        user = get_user_model()._default_manager.filter(pk=given).first()
        if user is not None and shows_username(access, user):
            return str(user.pk)
    return next(iter(users_named(access, given)), given)


def search(
    settings: Settings, wanted: LogFilter, before: int | None, access: RowAccess
) -> tuple[list[dict[str, Any]], dict[str, Any]]:
    """Return the items of one page, and where the older ones start. Raises RaftlogError, OSError."""
    with open_reader(settings, access, hides_rows=wanted.reads_values) as reader:
        first, end = reader.source.first_index, reader.source.last_index
        last = min(before or end, end)
        items, reached = reader.newest(wanted.matches, first, last, PAGE_ENTRIES, wanted.may_match, SEARCH_TIME)
    if not wanted.shows_bookkeeping:
        items = [without_bookkeeping(item) for item in items]
    if not wanted.reads_values:
        entries = groupby(items, key=itemgetter("index"))
        changes = ([change for item in calls for change in item.get("changes", ())] for _index, calls in entries)
        restrict_changes(access, changes, listed=[change for item in items for change in listed_rows(item)])
    has_older = reached > first
    return items, {
        "first_index": first,
        "last_index": end,
        "reached": reached,
        "is_unfinished": has_older and len(items) < PAGE_ENTRIES,
        "older": reached - 1 if has_older else None,
        "is_newest": last == end,
    }


# The sidebar


def filters(
    request: HttpRequest, settings: Settings, visible: Visibility, names: dict[str, str], user: str
) -> Iterable[SidebarFilter]:
    everything = [("", "All")]
    yield SidebarFilter(request, "kind", "kind", KINDS.items())
    outcomes = [(name, OUTCOMES[name]) for name in FILTERED_OUTCOMES]
    yield SidebarFilter(request, "outcome", "outcome", [*everything, *outcomes])
    with_own = request.GET.get("kind") == ALL
    known = [name for name in registry.known() if with_own or not parts.is_system_command(name)]
    commands = sorted({*known, request.GET.get("command", "")} - {""})
    yield SidebarFilter(request, "command", "command", [*everything, *zip(commands, commands, strict=True)])
    if visible.arguments:  # a site has too many users to list, so these are the ones on this page
        users = sorted(names.items(), key=lambda pair: pair[1].lower())
        yield SidebarFilter(
            request, "actor", "actor", [*everything, *users], selected=user, input_label="Username or key"
        )
    if request.GET.get("model"):
        chosen = [(key, key)] if (key := request.GET.get("object")) else []
        yield SidebarFilter(request, "object", "object", [*everything, *chosen], input_label="Primary key")
    models = [
        model
        for model in replicated_models(settings)
        if with_own or not is_own_model(model) or model._meta.label_lower == request.GET.get("model")
    ]
    yield SidebarFilter(request, "model", "model", [*everything, *model_choices(models)])


def replicated_models(settings: Settings) -> list[type[Model]]:
    """Return the models that can appear in the log."""
    return [
        model
        for model in apps.get_models()
        if not model._meta.proxy and model._meta.managed and router.allow_migrate_model(settings.database, model)
    ]


def model_choices(models: list[type[Model]]) -> list[tuple[str, str]]:
    metas = [model._meta for model in models]
    names = {
        meta.label_lower: f"{capfirst(english_text(meta.verbose_name_plural))} ({meta.app_label})" for meta in metas
    }
    return sorted(names.items(), key=lambda pair: pair[1])
