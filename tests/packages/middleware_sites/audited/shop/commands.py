import functools

import structlog
from auditlog.context import set_actor
from django.db import transaction
from django.db.models.signals import pre_save
from opentelemetry import baggage, trace
from shop.models import Item

import raftlog

command = functools.partial(raftlog.command, time_limit=60)


@command(raises=[LookupError])
def add(name: str) -> None:
    Item.objects.create(name=name)
    if name == "refused":
        raise LookupError("refused")
    transaction.on_commit(lambda: Item.objects.create(name=f"hook of {name}"))


@command
def count_receivers() -> int:
    with set_actor(None):
        return len(pre_save.receivers)


def observed():
    trace_id = trace.get_current_span().get_span_context().trace_id
    return f"{trace_id} {baggage.get_baggage('plan')} {structlog.contextvars.get_contextvars()}"


@command
def observe() -> str:
    transaction.on_commit(lambda: Item.objects.create(name=observed()))
    return observed()
