"""Reads what Django's @sensitive_variables marks. It sets its attribute only once the function is called."""

import inspect
from collections.abc import Callable, Collection
from typing import Any, Final

from django.views.decorators import debug

from raftlog.utils.upstream import require_use

require_use(debug, "sensitive_variables")

_WRAPPER_CODE: Final = debug.sensitive_variables()(print).__code__
_ALL_LOCALS: Final = "*"


def sensitive_variables_of(function: Callable[..., Any], parameters: Collection[str]) -> frozenset[str]:
    """Return the parameters and variables that the decorator marks, also from beneath other decorators."""
    marked: set[str] = set()

    def collect(layer: Any) -> bool:
        if getattr(layer, "__code__", None) is _WRAPPER_CODE:
            marked.update(inspect.getclosurevars(layer).nonlocals["variables"] or [*parameters, _ALL_LOCALS])
        return False

    inspect.unwrap(function, stop=collect)
    return frozenset(marked)
