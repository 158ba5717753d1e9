"""Tells whether a refused write is an installed package's doing, which the project cannot change."""

import contextlib
import inspect
import sys
from collections.abc import Iterator
from types import FrameType
from typing import Any

from django.db import transaction

from raftlog.conf.locations import is_installed
from raftlog.contrib.beside_default.django_internals.atomic_blocks import module_of
from raftlog.django_internals.transactions import blocks_of_project


def responsible_package(default: Any) -> str:
    """Return the installed package that has opened a block on `default`, or "".

    If only Django has opened blocks, as for ATOMIC_REQUESTS, the code that makes the write counts instead.
    """
    modules = [name for block in blocks_of_project(default) if not _is_framework(name := _opener_of(block))]
    if not modules:
        callers = (frame.f_globals.get("__name__", "") for frame in _frames())
        modules = [next((name for name in callers if not _is_framework(name)), "")]
    for name in modules:
        if is_installed(getattr(sys.modules.get(name), "__file__", None) or ""):
            return name.partition(".")[0]
    return ""


def _opener_of(block: transaction.Atomic) -> str:
    """Return the name of the module that has the `with` statement, or the decorated function."""
    for frame in _frames():
        if frame.f_globals is vars(contextlib) and frame.f_locals.get("self") is block:
            # A decorator's block may have been made before raftlog was ready, or by method_decorator().
            return getattr(frame.f_locals.get("func"), "__module__", None) or module_of(block)
    return module_of(block)


def _is_framework(module: str) -> bool:
    package = module.partition(".")[0]
    return package in ("", "django", "raftlog") or package in sys.stdlib_module_names


def _frames() -> Iterator[FrameType]:
    frame = inspect.currentframe()
    while frame is not None:
        yield frame
        frame = frame.f_back
