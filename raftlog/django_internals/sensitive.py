"""Reads what Django's @sensitive_variables marks. It sets its attribute only once the function is called."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Collection
from typing import Any

from raftlog.utils.upstream import require_use


def sensitive_parameters(function: Callable[..., Any], parameters: Collection[str]) -> frozenset[str]:
    """Return those of the parameters that the decorator marks, also from beneath other decorators."""
    debug = sys.modules.get("django.views.decorators.debug")  # importing it would load Django's views
    if debug is None or not hasattr(function, "__wrapped__"):
        return frozenset()
    require_use(debug, "sensitive_variables")
    wrapper_code, marked = debug.sensitive_variables()(print).__code__, set[str]()

    def collect(layer: Any) -> bool:
        if getattr(layer, "__code__", None) is wrapper_code:
            marked.update(inspect.getclosurevars(layer).nonlocals["variables"] or parameters)
        return False

    inspect.unwrap(function, stop=collect)
    return frozenset(marked.intersection(parameters))
