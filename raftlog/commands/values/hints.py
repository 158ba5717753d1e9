"""Takes annotations apart, for readers.py.

msgspec.inspect cannot do this, because it rejects a whole annotation that contains an Enum of Decimals or dates.
"""

import dataclasses
import datetime
import enum
import types
import typing
from collections.abc import Iterator
from typing import Annotated, Any, Literal, TypeVar, get_args, get_origin

import msgspec
from msgspec import inspect as info

from raftlog.commands.values.date_classes import unfrozen
from raftlog.commands.values.named import is_record_class


def class_of(annotation: Any) -> Any:
    return get_origin(annotation) or annotation


def is_subclass(annotation: Any, base: Any) -> bool:
    return isinstance(class_of(annotation), type) and issubclass(class_of(annotation), base)


def is_typed_dict(annotation: Any) -> bool:
    return is_subclass(annotation, dict) and hasattr(class_of(annotation), "__required_keys__")


def is_union(annotation: Any) -> bool:
    return get_origin(annotation) in (typing.Union, types.UnionType)


def unwrap(annotation: Any) -> Any:
    """Return the type for which an alias, a NewType, a TypeVar or a qualifier stands, or else `annotation` itself."""
    kind, arguments = class_of(annotation), get_args(annotation)
    if isinstance(annotation, TypeVar):
        return unwrap(annotation.__bound__ or Any)
    if isinstance(annotation, typing.NewType):
        return unwrap(annotation.__supertype__)
    if type(kind).__name__ == "TypeAliasType":  # of typing or typing_extensions
        return unwrap(_substitute(kind.__value__, dict(zip(kind.__type_params__, arguments, strict=False))))
    if getattr(kind, "_name", None) in ("Final", "Required", "NotRequired", "ReadOnly"):
        return unwrap(arguments[0]) if arguments else Any
    return unfrozen(annotation)


def options_of(annotation: Any) -> list[Any]:
    """Return the options of a union, including those of the unions within it."""
    annotation = unwrap(annotation)
    if not is_union(annotation):
        return [annotation]
    return [option for argument in get_args(annotation) for option in options_of(argument)]


def is_plain(annotation: Any) -> bool:
    """Return whether an annotation has neither members nor fields at any depth. An alias counts as if it had."""
    kind, arguments = class_of(annotation), get_args(annotation)
    if kind is Literal:
        return not any(isinstance(each, enum.Enum) for each in arguments)
    if kind is Annotated:
        return is_plain(arguments[0])
    if kind is frozendict:  # msgspec converts to it, but the codec cannot encode it
        return False
    if is_subclass(kind, enum.Enum) or is_record_class(kind) or is_typed_dict(kind):
        return False
    return unwrap(annotation) is annotation and all(map(is_plain, arguments))


def field_types(annotation: Any) -> dict[str, Any]:
    """Return the annotations of a class, with its type variables filled in. Raises NameError, TypeError."""
    kind = class_of(annotation)
    hints = typing.get_type_hints(kind, include_extras=True)
    if any(isinstance(hint, dataclasses.InitVar) for hint in hints.values()):
        raise TypeError(f"{kind.__qualname__} has an InitVar, whose value is not stored; make it a field")
    variables = dict(zip(getattr(kind, "__parameters__", ()), get_args(annotation), strict=False))
    for base in vars(kind).get("__orig_bases__", kind.__bases__):
        if is_record_class(class_of(base)) or is_typed_dict(base):
            declared = typing.get_type_hints(class_of(base), include_extras=True)
            hints |= {name: hint for name, hint in field_types(base).items() if hints[name] == declared[name]}
    return {name: _substitute(hint, variables) for name, hint in hints.items()}


def required_keys(annotation: Any) -> list[str]:
    """Return the required keys of a TypedDict.

    A TypedDict's `__required_keys__` overlooks the qualifiers under `from __future__ import annotations`.
    """
    return [
        name
        for name, hint in field_types(annotation).items()
        if get_origin(hint) is typing.Required
        or (name in class_of(annotation).__required_keys__ and get_origin(hint) is not typing.NotRequired)
    ]


def _substitute(hint: Any, variables: dict[Any, Any]) -> Any:
    if isinstance(hint, TypeVar):
        return variables.get(hint, hint)
    if get_origin(hint) and (parameters := getattr(hint, "__parameters__", ())):
        return hint[tuple(variables.get(each, each) for each in parameters)]
    return hint


def refuse_unsupported(annotation: Any) -> None:
    """Raise TypeError unless msgspec can convert a decoded value to this plain annotation."""
    for part in _parts(info.type_info(annotation)):
        # msgspec describes a class of attrs as a dataclass.
        if isinstance(part, info.DataclassType | info.CustomType) and not _is_built_in(part.cls):
            raise unsupported(part.cls)


def _is_built_in(kind: Any) -> bool:
    """Return whether `kind` is `object`, `date` or `datetime`, which msgspec may describe as custom types.

    Under freezegun, msgspec describes the real classes of dates as unknown ones, although it still converts them.
    """
    return kind is object or kind in (unfrozen(datetime.date), unfrozen(datetime.datetime))


def unsupported(kind: Any) -> TypeError:
    if kind is frozendict:
        return TypeError("frozendict cannot be replicated; use dict")
    advice = "its primary key" if hasattr(kind, "_meta") else "a dataclass, an Enum or a built-in type"
    return TypeError(f"{getattr(kind, '__qualname__', kind)} cannot be replicated; use {advice}")


def _parts(node: Any) -> Iterator[info.Type]:
    if isinstance(node, tuple):
        for item in node:
            yield from _parts(item)
    elif isinstance(node, info.Type):
        yield node
        yield from _parts(msgspec.structs.astuple(node))
