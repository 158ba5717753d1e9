"""Validates a command's arguments against its signature, in the process that proposes it.

This reports mistakes before anything is proposed. Defaults are filled in here too, so every node runs the command with
the same arguments even if its own code has different defaults.
"""

from __future__ import annotations

import datetime
import difflib
import inspect
import types
import typing
import uuid
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

from asgiref.sync import iscoroutinefunction

from raftlog.exceptions import InvalidArguments

CHECKED_TYPES: Final = (
    int,
    str,
    bool,
    float,
    bytes,
    list,
    dict,
    tuple,
    type(None),
    Decimal,
    datetime.datetime,
    datetime.date,
    datetime.time,
    datetime.timedelta,
    uuid.UUID,
)
# Annotation -> types that are accepted in addition to its subclasses
_ALSO: Final[dict[type, tuple[type, ...]]] = {float: (int,), Decimal: (int,), list: (tuple,), tuple: (list,)}
# Annotation -> subclasses that are rejected
_NOT: Final[dict[type, tuple[type, ...]]] = {
    int: (bool,),
    float: (bool,),
    Decimal: (bool,),
    datetime.date: (datetime.datetime,),
}


class Arguments:
    """The names, types and defaults of a command's parameters, excluding the context. Thread-safe."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function
        parameters = list(inspect.signature(function).parameters.values())
        self._check_signature(parameters)
        self._parameters = {parameter.name: parameter for parameter in parameters[1:]}
        self.names = frozenset(self._parameters)
        # Set by the first check(), because annotations may be forward references. Racing threads set the same value.
        self._types: dict[str, tuple[type, ...]] | None = None

    def _check_signature(self, parameters: list[inspect.Parameter]) -> None:
        where = f"@command {self._function.__module__}.{self._function.__qualname__}"
        if iscoroutinefunction(self._function) or inspect.isgeneratorfunction(self._function):
            raise TypeError(f"{where} must be a plain function: it runs in the thread that applies the log")
        if not parameters or parameters[0].kind not in (
            inspect.Parameter.POSITIONAL_ONLY,
            inspect.Parameter.POSITIONAL_OR_KEYWORD,
        ):
            raise TypeError(f"{where} must take the context first: def {self._function.__name__}(ctx, *, …)")
        for parameter in parameters[1:]:
            if parameter.kind not in (inspect.Parameter.POSITIONAL_OR_KEYWORD, inspect.Parameter.KEYWORD_ONLY):
                raise TypeError(f"{where}: {parameter} is not supported; name each argument")

    def by_name(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        """Return the arguments of a call by name, which is how the log stores them. Raises InvalidArguments."""
        if not args:
            return kwargs
        try:
            return inspect.Signature(list(self._parameters.values())).bind_partial(*args, **kwargs).arguments
        except TypeError as error:
            raise InvalidArguments(f"{self._function.__name__}: {error}; it takes {self._described()}") from None

    def check(self, command: str, given: dict[str, Any]) -> dict[str, Any]:
        """Return `given` with defaults filled in. Raises InvalidArguments."""
        if not given.keys() <= self.names:
            self._refuse_unknown(command, given)
        if self._types is None:
            self._types = self._resolve()
        complete = {}
        for name, parameter in self._parameters.items():
            if name in given:
                value = given[name]
                expected = self._types.get(name)
                if expected is not None and type(value) not in expected and not _fits(value, expected):
                    wanted = " or ".join(_name(kind) for kind in expected)
                    got = f"{_shorten(value)} ({type(value).__name__})"
                    raise InvalidArguments(f"{command}: argument {name!r} must be {wanted}, not {got}")
            elif parameter.default is not parameter.empty:
                value = parameter.default
            else:
                raise InvalidArguments(f"{command}: argument {name!r} is missing; it takes {self._described()}")
            complete[name] = value
        return complete

    def accepts(self, names: typing.AbstractSet[str]) -> bool:
        """Return whether the function can be called with these argument names."""
        if names == self.names:
            return True
        missing = self.names - names
        return names <= self.names and all(
            self._parameters[name].default is not inspect.Parameter.empty for name in missing
        )

    def _refuse_unknown(self, command: str, given: dict[str, Any]) -> None:
        name = sorted(given.keys() - self.names)[0]
        close = difflib.get_close_matches(name, sorted(self.names), n=1)
        hint = f"did you mean {close[0]!r}?" if close else f"it takes {self._described()}"
        raise InvalidArguments(f"{command}: unknown argument {name!r}; {hint}")

    def _described(self) -> str:
        return ", ".join(str(parameter) for parameter in self._parameters.values()) or "no arguments"

    def _resolve(self) -> dict[str, tuple[type, ...]]:
        resolved = {}
        for name, parameter in self._parameters.items():
            expected = _expected_types(self._evaluate(parameter.annotation))
            if expected is not None:
                resolved[name] = expected
        return resolved

    def _evaluate(self, annotation: Any) -> Any:
        if not isinstance(annotation, str):
            return annotation
        holder = types.SimpleNamespace(__annotations__={"value": annotation})
        try:
            return typing.get_type_hints(holder, self._function.__globals__)["value"]
        except NameError:  # imported only for type checkers, so not one of CHECKED_TYPES
            return Any


def _expected_types(annotation: Any) -> tuple[type, ...] | None:
    """Return the types that an annotation allows, or None if it includes one that is not checked."""
    if annotation is None:
        return (type(None),)
    origin = typing.get_origin(annotation)
    if origin is typing.Union or origin is types.UnionType:
        members = [_expected_types(member) for member in typing.get_args(annotation)]
        return None if None in members else tuple(kind for member in members for kind in member or ())
    if origin is typing.Annotated:
        return _expected_types(typing.get_args(annotation)[0])
    kind = origin if origin in (list, dict, tuple) else annotation
    return (kind,) if kind in CHECKED_TYPES else None


def _fits(value: Any, expected: tuple[type, ...]) -> bool:
    for kind in expected:
        if isinstance(value, (kind, *_ALSO.get(kind, ()))) and not isinstance(value, _NOT.get(kind, ())):
            return True
    return False


def _name(kind: type) -> str:
    return "None" if kind is type(None) else kind.__name__


def _shorten(value: Any) -> str:
    text = repr(value)
    return text if len(text) <= 60 else f"{text[:57]}…"
