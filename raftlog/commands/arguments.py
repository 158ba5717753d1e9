"""Validates a command's arguments against its signature, in the process that proposes it and again in the worker.

A call carries only the arguments that its caller has given. The worker's function supplies the defaults, so a caller
with the last release's code can call the next release's command.
"""

import difflib
import inspect
from annotationlib import Format
from collections.abc import Callable, Collection, Mapping
from typing import Any

from asgiref.sync import iscoroutinefunction

from raftlog.commands.context import CommandContext
from raftlog.commands.values.codec import CannotEncode
from raftlog.commands.values.named import Mismatch, is_same, plain
from raftlog.commands.values.value_type import ValueType
from raftlog.django_internals.sensitive import sensitive_variables_of
from raftlog.exceptions import InvalidArguments


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Return the function's signature, with forward references for the names that are not defined yet.

    A plain inspect.signature() would raise NameError for those.
    """
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def annotated_type(function: Callable[..., Any], what: str, annotation: Any, *, is_optional: bool = False) -> ValueType:
    """Return the type of `what`, which is a parameter or the result. Raises TypeError if it is not supported."""
    if annotation is inspect.Parameter.empty:
        return ValueType()
    subject = f"{function.__module__}.{function.__qualname__}: the annotation of {what}"
    namespace = getattr(inspect.unwrap(function), "__globals__", None)
    return ValueType(annotation, namespace, is_optional=is_optional, subject=subject)


def without_defaults(parameters: Mapping[str, inspect.Parameter], given: Mapping[str, Any]) -> dict[str, Any]:
    """Return `given` without the arguments that equal their defaults.

    A call then has the same digest whether it passes a default or omits it.
    """
    return {name: value for name, value in given.items() if not is_same(value, parameters[name].default)}


class Arguments:
    """The names, types and defaults of a command's parameters, excluding the context. Thread-safe."""

    def __init__(self, function: Callable[..., Any], *, takes_context: bool) -> None:
        self._function = function
        parameters = list(signature_of(function).parameters.values())
        self._check_signature(parameters, takes_context=takes_context)
        self.parameters = {parameter.name: parameter for parameter in parameters[takes_context:]}
        self.required = [name for name, parameter in self.parameters.items() if parameter.default is parameter.empty]
        self.names = frozenset(self.parameters)
        self.sensitive = sensitive_variables_of(function, self.names)  # local variables too
        self.types = {
            name: annotated_type(function, repr(name), parameter.annotation, is_optional=parameter.default is None)
            for name, parameter in self.parameters.items()
        }

    def _check_signature(self, parameters: list[inspect.Parameter], *, takes_context: bool) -> None:
        where = f"@command {self._function.__module__}.{self._function.__qualname__}"
        if iscoroutinefunction(self._function) or inspect.isgeneratorfunction(self._function):
            raise TypeError(f"{where} must be a plain function, because it runs inside atomic()")
        positional = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
        if takes_context and not (parameters and parameters[0].kind in positional):
            raise TypeError(f"{where} has takes_context=True: def {self._function.__name__}(context, …)")
        for parameter in parameters[takes_context:]:
            if parameter.kind not in (inspect.Parameter.POSITIONAL_OR_KEYWORD, inspect.Parameter.KEYWORD_ONLY):
                raise TypeError(f"{where}: {parameter} is not supported; name each argument")
            if parameter.annotation in (CommandContext, "CommandContext", "raftlog.CommandContext"):
                raise TypeError(f"{where}: only the first parameter can be the context, with takes_context=True")

    def by_name(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        """Return the arguments of a call by name, which is how the log stores them. Raises InvalidArguments."""
        if not args:
            return kwargs
        try:
            return inspect.Signature(list(self.parameters.values())).bind_partial(*args, **kwargs).arguments
        except TypeError as error:
            raise InvalidArguments(f"{self._function.__name__}: {error}; it takes {self._described()}") from None

    def check(self, command: str, given: dict[str, Any]) -> dict[str, Any]:
        """Return `given` in the form that the function will get. Raises InvalidArguments."""
        if not given.keys() <= self.names:
            self._refuse_unknown(command, given)
        for name in self.required:
            if name not in given:
                raise InvalidArguments(f"{command}: argument {name!r} is missing; it takes {self._described()}")
        checked = {}
        for name, value in given.items():
            try:
                checked[name] = self.types[name].check(value)
            except CannotEncode as error:
                raise CannotEncode(f"{command}: argument {name!r}{error.path}", error.reason) from None
        return checked

    def receive(self, stored: dict[str, Any], leave_plain: Collection[str] = ()) -> dict[str, Any]:
        """Convert the arguments of a call to their annotated types. Raises like ValueType.receive()."""
        if unknown := sorted(stored.keys() - self.names):
            raise Mismatch(f"does not take the argument {unknown[0]!r}")
        if missing := [name for name in self.required if name not in stored]:
            raise Mismatch(f"requires the argument {missing[0]!r}")
        arguments = {}
        for name, value in stored.items():
            try:
                arguments[name] = plain(value) if name in leave_plain else self.types[name].receive(value)
            except Mismatch as error:
                raise Mismatch(f"has an annotation for {name!r} that {error}") from None
        return arguments

    def _refuse_unknown(self, command: str, given: dict[str, Any]) -> None:
        name = sorted(given.keys() - self.names)[0]
        close = difflib.get_close_matches(name, sorted(self.names), n=1)
        hint = f"did you mean {close[0]!r}?" if close else f"it takes {self._described()}"
        raise InvalidArguments(f"{command}: unknown argument {name!r}; {hint}")

    def _described(self) -> str:
        current = signature_of(self._function).parameters  # forward references are defined by now
        return ", ".join(str(current[name]) for name in self.parameters) or "no arguments"
