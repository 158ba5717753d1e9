"""The "Sessions and locks" page: the processes that propose entries, and the rows of the optional apps."""

from typing import Any, Final

from django.db import connections
from django.http import HttpRequest, HttpResponseBase

from raftlog import parts
from raftlog.admin.elections import moment
from raftlog.admin.pages import render
from raftlog.admin.permissions import may_view
from raftlog.apply.metadata.sessions import SESSION_TTL, read_sessions
from raftlog.apply.metadata.tables import AppliedIndex, has_tables
from raftlog.conf import current_settings
from raftlog.utils.english import english_text

SHOWN: Final = 100


def view(request: HttpRequest, context: dict[str, Any]) -> HttpResponseBase:
    alias = current_settings().database
    context["has_tables"] = has_tables(connections[alias])
    if context["has_tables"]:
        context |= found(alias) | {"app_tables": app_tables(request, alias)}
    return render(request, "sessions", context)


def found(alias: str) -> dict[str, Any]:
    with read_sessions(connections[alias]) as sessions, connections[alias].cursor() as cursor:
        cursor.execute("SELECT session, opened_by FROM raftlog_clientsession ORDER BY last_log_time DESC")
        programs = {bytes(key): program for key, program in cursor.fetchall()}
        newest = {key: each for key in [*sessions.recent, *programs][: 2 * SHOWN] if (each := sessions.find(key))}
        rows = [
            {
                "id": key.hex(),
                "opened_by": programs.get(key),
                "opened_index": each.opened_index,
                "last_seen": moment(each.last_log_time / 1_000_000),
                "acknowledged_below": each.acknowledged_below,
                "results": sessions.count_results(key, each, each.acknowledged_below),
            }
            for key, each in sorted(newest.items(), key=lambda item: -item[1].last_log_time)[:SHOWN]
        ]
    applied, hours = AppliedIndex.objects.using(alias).get(), f"{SESSION_TTL / 3600e6:g}"
    return {"applied": applied, "total": len(programs), "ttl_hours": hours, "sessions": rows}


def app_tables(request: HttpRequest, alias: str) -> list[tuple[str, list[str], list[list[Any]]]]:
    """Return the name, columns and rows of each table of the optional apps that the user may view."""
    tables = []
    for model in (model for app in parts.installed_apps() for model in app.get_models()):
        if not may_view(request, model):
            continue
        fields = [field.name for field in model._meta.concrete_fields]
        rows = [
            list(zip(fields, row, strict=True))
            for row in model._default_manager.using(alias).order_by("pk").values_list(*fields)[:SHOWN]
        ]
        tables.append((english_text(model._meta.verbose_name_plural), fields, rows))
    return tables
