"""The page "Sessions and locks": the processes that propose, and with the battery of locks, their holders."""

from __future__ import annotations

from typing import Any, Final

from django.apps import apps
from django.db import connections
from django.db.models import Count
from django.http import HttpRequest, HttpResponseBase

from raftlog.admin.elections import moment
from raftlog.admin.pages import render
from raftlog.conf import load_settings
from raftlog.state_machine.sessions import SESSION_TTL
from raftlog.state_machine.tables import AppliedIndex, ClientSession, SessionResult, has_tables

SHOWN: Final = 100
LOCKS: Final = "raftlog_locks"  # label of the battery


def view(request: HttpRequest, context: dict[str, Any]) -> HttpResponseBase:
    alias = load_settings().database
    known = has_tables(connections[alias])
    return render(request, "sessions", context | {"has_tables": known} | (found(alias) if known else {}))


def found(alias: str) -> dict[str, Any]:
    applied = AppliedIndex.objects.using(alias).get()
    sessions = ClientSession.objects.using(alias).order_by("-last_log_time")
    newest = list(sessions[:SHOWN])
    counted = SessionResult.objects.using(alias).filter(session__in=[bytes(each.session) for each in newest])
    results = {bytes(each["session"]): each["count"] for each in counted.values("session").annotate(count=Count("*"))}
    return {
        "applied": applied,
        "total": sessions.count(),
        "ttl": f"{SESSION_TTL / 3600e6:g} hours",
        "sessions": [
            {
                "id": bytes(each.session).hex(),
                "opened_by": each.opened_by,
                "opened_index": each.opened_index,
                "last_seen": moment(each.last_log_time / 1_000_000),
                "acknowledged_below": each.acknowledged_below,
                "results": results.get(bytes(each.session), 0),
            }
            for each in newest
        ],
        "locks": locks(alias),
    }


def locks(alias: str) -> list[tuple[str, list[str], list[list[Any]]]]:
    """Name, columns and rows of each table of the battery. Empty if it is not installed."""
    if not apps.is_installed("raftlog.contrib.locks"):
        return []
    tables = []
    for model in apps.get_app_config(LOCKS).get_models():
        fields = [field.name for field in model._meta.concrete_fields]
        rows = [
            list(zip(fields, row, strict=True))
            for row in model._default_manager.using(alias).order_by("pk").values_list(*fields)[:SHOWN]
        ]
        tables.append((str(model._meta.verbose_name_plural), fields, rows))
    return tables
