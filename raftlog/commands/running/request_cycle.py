"""Does around a call, and around its hooks, what Django does at the start and the end of a request.

The request's signals are not sent, because their receivers expect a request, and one would close the connection that
holds the group's transaction.
"""

import decimal
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context
from typing import Any

from django.conf import settings
from django.core.cache import BaseCache, caches
from django.core.signals import setting_changed
from django.db import Error, connections
from django.dispatch import receiver
from django.urls import set_script_prefix

from raftlog.django_internals.handlers import existing_item
from raftlog.utils import forks

# Django keeps the cache backends in context variables, so each new context would connect to the cache again. Each item
# has the backends that an earlier context has used, by alias. append() and pop() need no lock.
_idle_caches: list[dict[str, BaseCache]] = []
forks.in_child(_idle_caches.clear)


@receiver(setting_changed)
def _forget_caches(*, setting: str, **kwargs: Any) -> None:
    if setting == "CACHES":
        _idle_caches.clear()


def run_like_request[Result](function: Callable[..., Result], *arguments: Any) -> Result:
    """Call the function in a new context, so that it leaves no context variable behind.

    The context has the site's script prefix, cache backends that no other thread is using, and a copy of this thread's
    decimal context, which the settings may have changed.
    """
    return Context().run(_run, decimal.getcontext().copy(), function, arguments)


def _run[Result](
    decimal_context: decimal.Context, function: Callable[..., Result], arguments: tuple[Any, ...]
) -> Result:
    decimal.setcontext(decimal_context)
    if settings.FORCE_SCRIPT_NAME is not None:
        set_script_prefix(settings.FORCE_SCRIPT_NAME)
    _take_caches()
    try:
        return function(*arguments)
    finally:
        _release_caches()


def _take_caches() -> None:
    try:
        backends = _idle_caches.pop()
    except IndexError:
        return
    for alias, backend in backends.items():
        caches[alias] = backend


def _release_caches() -> None:
    """Call close(), as after a request. Each backend decides whether that ends its connections."""
    backends = {}
    for alias in caches:
        backend = existing_item(caches, alias)
        if backend is not None:
            with suppress(Exception):  # the call must not fail for this, and the next one gets a new backend
                backend.close()
                backends[alias] = backend
    _idle_caches.append(backends)


@contextmanager
def closing_old_connections(exempt: Any) -> Iterator[None]:
    """Apply CONN_MAX_AGE and CONN_HEALTH_CHECKS to this thread's connections but `exempt`, and reset all query logs."""
    exempt.queries_log.clear()
    others = [connections[alias] for alias in connections if alias != exempt.alias]
    for connection in others:
        connection.queries_log.clear()
    _close_if_old(others)
    try:
        yield
    finally:
        _close_if_old(others)


def _close_if_old(others: list[Any]) -> None:
    for connection in others:
        with suppress(Error):
            connection.close_if_unusable_or_obsolete()
