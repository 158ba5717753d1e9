"""Validates a command's arguments against its signature, in the process that proposes it.

This reports mistakes before anything is proposed. Defaults are filled in here too, so every node runs the command with
the same arguments even if its own code has different defaults.
"""

from __future__ import annotations

import difflib
import inspect
import sys
import typing
from collections.abc import Callable
from typing import Any

from asgiref.sync import iscoroutinefunction

from raftlog.commands.codec import CannotEncode
from raftlog.commands.values import ValueType
from raftlog.exceptions import InvalidArguments


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Like inspect.signature(), which since Python 3.14 raises NameError if an annotation's name is not defined yet."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, annotation_format=Format.FORWARDREF)
    return inspect.signature(function)


def annotated_type(function: Callable[..., Any], what: str, annotation: Any, *, is_optional: bool = False) -> ValueType:
    """Return the type of `what`, which is a parameter or the result. Raises TypeError if it is not supported."""
    if annotation is inspect.Parameter.empty:
        return ValueType()
    try:
        return ValueType(annotation, inspect.unwrap(function).__globals__, is_optional=is_optional)
    except TypeError as error:
        where = f"@command {function.__module__}.{function.__qualname__}"
        raise TypeError(f"{where}: the annotation of {what} is not supported: {error}") from None


class Arguments:
    """The names, types and defaults of a command's parameters, excluding the context. Thread-safe."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function
        parameters = list(signature_of(function).parameters.values())
        self._check_signature(parameters)
        self._parameters = {parameter.name: parameter for parameter in parameters[1:]}
        self.names = frozenset(self._parameters)
        self._types = {
            name: annotated_type(function, repr(name), parameter.annotation, is_optional=parameter.default is None)
            for name, parameter in self._parameters.items()
        }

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
        complete = {}
        for name, parameter in self._parameters.items():
            if name in given:
                value = given[name]
            elif parameter.default is not parameter.empty:
                value = parameter.default
            else:
                raise InvalidArguments(f"{command}: argument {name!r} is missing; it takes {self._described()}")
            try:
                complete[name] = self._types[name].check(value)
            except CannotEncode as error:
                raise CannotEncode(f"{command}: argument {name!r}{error.path}", error.reason) from None
        return complete

    def restore(self, plain: dict[str, Any]) -> dict[str, Any]:
        """Convert the arguments of an entry to their annotated types. Raises like ValueType.restore()."""
        return {name: self._types[name].restore(value) for name, value in plain.items()}

    def mismatch(self, plain: dict[str, Any]) -> str:
        """Return why the arguments of an entry were made for another signature, or "". It quotes no value."""
        if not self._accepts(plain.keys()):
            return f"does not take the arguments {sorted(plain)}"
        for name, value in plain.items():
            if not self._types[name].fits(value):
                return f"has an annotation for {name!r} that the argument does not fit"
        return ""

    def _accepts(self, names: typing.AbstractSet[str]) -> bool:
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
