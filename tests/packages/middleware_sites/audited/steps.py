"""The names for the expressions that the tests evaluate. Importing this module creates a logged-in user."""

import contextvars

import structlog
from auditlog.models import LogEntry
from django.contrib.auth.models import User
from django.test import Client
from opentelemetry import baggage, trace
from opentelemetry.context import attach
from reversion.models import Version
from shop.commands import add, count_receivers, observe, observed
from shop.models import Item

__all__ = ["Item", "LogEntry", "add", "client", "contextvars", "count_receivers", "observe", "recorded", "traced"]

client = Client(headers={"x-correlation-id": "c1"})
client.force_login(User.objects.create(pk=7, username="ada"))


def recorded(name):
    item = Item.objects.get(name=name)
    return {
        "simple-history": [each.history_user_id for each in item.history.all()],
        "auditlog": [[each.actor_id, each.remote_addr] for each in LogEntry.objects.get_for_object(item)],
        "reversion": [each.revision.user_id for each in Version.objects.get_for_object(item)],
        "pghistory": [each.pgh_context and each.pgh_context.metadata["user"] for each in item.events.all()],
    }


def traced():
    attach(baggage.set_baggage("plan", "gold"))
    structlog.contextvars.bind_contextvars(request_id="r1")
    with trace.get_tracer("test").start_as_current_span("request"):
        return observed(), observe.propose()
