"""The commands and the middleware that the stored calls name. They must keep accepting the calls of every release."""

import enum
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from decimal import Decimal

from django.contrib.sessions.models import Session
from django.utils import timezone, translation

import raftlog
from tests.formats import READ_AT

tenant = ContextVar("tenant", default="")


class Tenants(raftlog.CommandMiddleware):
    name = "tenant"
    required = True

    def capture(self):
        return tenant.get()

    def key_namespace(self):
        return tenant.get()

    @contextmanager
    def wrap(self, value, context):
        tenant.set(value)
        yield


class Kind(enum.Enum):
    CHARGE = 1
    REFUND = 2


@dataclass
class Receipt:
    kind: Kind
    amount: Decimal


def record(name, value):
    """Store a call's effect. A second call with the same name fails."""
    Session.objects.create(pk=f"call {name}", session_data=repr(value), expire_date=READ_AT)


@raftlog.command(name="formats.remind", takes_context=True)
def remind(context, name: str, receipt: Receipt, values: list) -> None:
    caller = [tenant.get(), translation.get_language(), timezone.get_current_timezone_name()]
    record(name, [receipt, values, *caller, context.actor.user, context.actor.request_id])


@raftlog.command(name="formats.fail_at_first", takes_context=True)
def fail_at_first(context, name: str) -> None:
    if context.now < READ_AT:
        raise ValueError("too early")
    record(name, "succeeded")


@raftlog.command(name="formats.refund")
def refund(name: str, amount: Decimal) -> Receipt:
    record(name, amount)
    return Receipt(Kind.REFUND, amount)
