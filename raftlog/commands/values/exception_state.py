"""Encodes the arguments and attributes of a declared exception, and rebuilds the exception from them.

Attributes have no annotations, so each value is stored with a tag that says the value's type. Unlike pickle, this names
no callable: a class is looked up only among the modules that the project imports (class_lookup.py), and must be of the
kind that the tag requires. The exception's own `__init__()` is bypassed, because its parameters may differ from `args`.
"""

import contextlib
import enum
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any, Final

from django.apps import apps
from django.core.exceptions import ValidationError
from django.db import models

from raftlog.apply.failures import MAX_TEXT, storable
from raftlog.commands.values import codec, incidental, named
from raftlog.commands.values.class_lookup import find_class, path_of

MAX_STATE_BYTES: Final = 64 << 10  # each node stores the state until its caller has acknowledged the result
MAX_MESSAGES_BYTES: Final = 1 << 20  # of a ValidationError, which is useless without them
# The messages of a ValidationError may be lazy or have parameters, so they are stored in a form of their own.
_PARTS_OF_VALIDATION_ERROR: Final = {"error_dict", "error_list", "message", "code", "params"}
_COLLECTIONS: Final[dict[str, type]] = {kind.__name__: kind for kind in (list, tuple, set, frozenset)}

type Tagged = list[Any]  # a tag, followed by the arguments of the tag's function in _BUILDERS


def encode_state(error: BaseException, package: str) -> bytes:
    """Return what rebuild() needs. A value that cannot be encoded, or that no longer fits, is left out.

    `package` is the top-level package of the command.
    """
    encoder = _Encoder(package, incidental.is_raised_by_library(error, package))
    attributes = incidental.attributes_to_store(error)
    if isinstance(error, ValidationError):
        attributes = {name: value for name, value in attributes.items() if name not in _PARTS_OF_VALIDATION_ERROR}
        arguments = [encoder.try_to_encode(error, MAX_STATE_BYTES) or encoder.try_to_shorten(error)]
    elif isinstance(error, ExceptionGroup):  # its members have no declared class, so they become text
        arguments = [
            encoder.try_to_encode(value, MAX_STATE_BYTES) for value in (error.message, _members_as_text(error))
        ]
    else:
        given = _builtin_base(type(error)).__reduce__(error)[1]  # unlike `args`, this has the file name of an OSError
        given = incidental.arguments_to_store(error, given)
        arguments = [encoder.try_to_encode(value, MAX_STATE_BYTES // len(given)) for value in given]
    if None in arguments:
        arguments = [encoder.try_to_encode(storable(incidental.message_to_store(error)[:MAX_TEXT]), MAX_STATE_BYTES)]

    room, kept = MAX_STATE_BYTES, {}
    for name, value in attributes.items():
        if (encoded := encoder.try_to_encode(value, room)) is not None:
            kept[name] = encoded
            room -= len(encoded)
    return codec.encode([path_of(type(error)), arguments, kept])


def _shortened(error: ValidationError) -> ValidationError:
    """Return a copy without parameters and with shorter messages, because both may quote a visitor's input."""

    def shorten(errors: list[ValidationError]) -> list[ValidationError]:
        return [ValidationError(each.messages[0][:MAX_TEXT], each.code) for each in errors]

    if hasattr(error, "error_dict"):
        return ValidationError({field: shorten(errors) for field, errors in error.error_dict.items()})
    return shorten([error])[0] if hasattr(error, "message") else ValidationError(shorten(error.error_list))


def _members_as_text(group: ExceptionGroup[Exception]) -> list[str]:
    return [
        storable(f"{type(each).__name__}: {incidental.message_to_store(each)}"[:MAX_TEXT]) for each in group.exceptions
    ]


def rebuild(declared: type[Exception], state: bytes, text: str) -> Exception:
    """Return the exception that encode_state() was given, which is an instance of `declared`.

    If this process's code lacks a class that is needed, the attribute is left out, and `text` replaces the arguments.
    """
    path, arguments, attributes = codec.decode(state)
    try:
        kind = declared if path == path_of(declared) else find_class(path, declared)
        error = _new_exception(kind, [_build(codec.decode(each)) for each in arguments])
    except LookupError, TypeError, ValueError, named.Mismatch:
        error = _with_text_only(declared, text)
    for name, encoded in attributes.items():
        try:
            object.__setattr__(error, name, _build(codec.decode(encoded)))
        except AttributeError, LookupError, TypeError, ValueError, named.Mismatch:
            continue
    return error


def _with_text_only(kind: type[Exception], text: str) -> Exception:
    if issubclass(kind, ExceptionGroup):
        return _new_exception(kind, [text, [text]])
    error = kind.__new__(kind)
    error.args = (text,)
    return error


def _new_exception(kind: Any, arguments: list[Any]) -> Exception:
    if issubclass(kind, ExceptionGroup):
        message, members = arguments
        arguments = [message, [Exception(text) for text in members]]
    base: Any = ValidationError if issubclass(kind, ValidationError) else _builtin_base(kind)
    error: Exception = base.__new__(kind, *arguments)
    base.__init__(error, *arguments)
    return error


def _builtin_base(kind: type[BaseException]) -> Any:
    return next(base for base in kind.__mro__ if base.__module__ == "builtins")


# Encoding


@dataclass(frozen=True, slots=True)
class _Encoder:
    """Encodes the values of one exception."""

    package: str  # the top-level package of the command
    is_from_library: bool  # if so, only the primary key of a model instance is stored

    def try_to_encode(self, value: Any, max_bytes: int) -> bytes | None:
        try:
            encoded = codec.encode(self._tag(value))
        except Exception:  # noqa: BLE001  (the project's objects may raise anything, which must not stop a node)
            return None
        return encoded if len(encoded) <= max_bytes else None

    def try_to_shorten(self, error: ValidationError) -> bytes | None:
        try:
            return self.try_to_encode(_shortened(error), MAX_MESSAGES_BYTES)
        except Exception:  # noqa: BLE001  (a message may not fit its parameters)
            return None

    def _tag(self, value: Any) -> Tagged:
        if isinstance(value, enum.Enum):
            return ["enum", path_of(type(value)), value]
        if isinstance(value, ValidationError):
            return self._tag_validation_error(value)
        if isinstance(value, models.Model):
            return self._tag_model(value)
        if named.is_record_class(type(value)) and not _is_anonymous_tuple(value):
            return self._tag_record(value)
        if isinstance(value, dict):
            return ["dict", [[self._tag(key), self._tag(item)] for key, item in value.items()]]
        if isinstance(value, set | frozenset):
            return ["collection", type(value).__name__, sorted(map(self._tag, value), key=codec.encode)]
        if isinstance(value, list | tuple):
            return ["collection", "list" if isinstance(value, list) else "tuple", [self._tag(item) for item in value]]
        return ["plain", value]

    def _tag_model(self, instance: models.Model) -> Tagged:
        fields = instance._meta.pk_fields if self.is_from_library else instance._meta.concrete_fields
        names = [field.attname for field in fields if field.attname in vars(instance)]
        loaded = self._only_supported({name: vars(instance)[name] for name in names})
        return ["model", instance._meta.label, instance._state.db, instance._state.adding, self._tag(loaded)]

    def _tag_record(self, instance: Any) -> Tagged:
        record = named.record_of(instance)
        tagged = {name: self._tag(value) for name, value in record.items()}
        fields = named.Record(tagged, record.at_default, record.is_tuple, {})
        return ["record", path_of(type(instance)), fields, _other_attributes(instance, record)]

    def _tag_validation_error(self, error: ValidationError) -> Tagged:
        nothing = self._tag(None)
        if hasattr(error, "error_dict"):
            return ["validation", self._tag(error.error_dict), nothing, nothing]
        if not hasattr(error, "message"):
            return ["validation", self._tag(error.error_list), nothing, nothing]
        (text,) = error.messages
        # full_clean() raises the errors of the project's clean() again, so each error has an origin of its own.
        encoder = _Encoder(self.package, incidental.is_raised_by_library(error, self.package))
        params = encoder._only_supported(incidental.parameters_to_store(error, self.package))
        # The text is complete, but Django will format the text again if there are parameters.
        message = text.replace("%", "%%") if params else text
        return ["validation", self._tag(message), self._tag(error.code), encoder._tag(params or None)]

    def _only_supported(self, values: dict[str, Any]) -> dict[str, Any]:
        return {name: value for name, value in values.items() if self.try_to_encode(value, MAX_STATE_BYTES) is not None}


def _is_anonymous_tuple(value: Any) -> bool:
    """Return whether a value is a tuple whose class cannot be imported, like a row of `values_list(named=True)`."""
    try:
        find_class(path_of(type(value)), tuple)
    except LookupError:
        return isinstance(value, tuple)
    return False


def _other_attributes(instance: Any, fields: Collection[str]) -> dict[str, Any]:
    """Return the attributes with plain values. Any other could refer back to `instance`."""
    found = {}
    for name, value in named.other_attributes(instance, fields).items():
        with contextlib.suppress(codec.CannotEncode, named.Mismatch):
            found[name] = named.plain(codec.decode(codec.encode(value)), strict=True)
    return found


# Decoding


def _build(tagged: Tagged) -> Any:
    tag, *arguments = tagged
    return _BUILDERS[tag](*arguments)


def _build_record(path: str, stored: named.Record, attributes: dict[str, Any]) -> Any:
    kind = find_class(path, object)
    if not named.is_record_class(kind):
        raise LookupError(path)
    fields = named.known_fields(stored, named.declared_fields(kind))
    instance = named.new_instance(kind, {name: _build(value) for name, value in fields.items()})
    for name, value in attributes.items():
        with contextlib.suppress(AttributeError):  # this release's class has no slot for it
            object.__setattr__(instance, name, value)
    return instance


def _build_model(label: str, alias: str | None, is_new: bool, fields: Tagged) -> models.Model:
    """Rebuild a model instance from its stored fields.

    Fields that were left out are deferred, so Django reads them when they are used.
    """
    model, values = apps.get_model(label), _build(fields)
    names = [field.attname for field in model._meta.concrete_fields if field.attname in values]
    instance: models.Model = model.from_db(alias, names, [values[name] for name in names])
    instance._state.adding = is_new
    return instance


_BUILDERS: Final[dict[str, Callable[..., Any]]] = {
    "plain": lambda value: value,
    "collection": lambda name, items: _COLLECTIONS[name](map(_build, items)),
    "dict": lambda pairs: {_build(key): _build(item) for key, item in pairs},
    "enum": lambda path, member: named.find_member(find_class(path, enum.Enum), member),
    "record": _build_record,
    "model": _build_model,
    "validation": lambda message, code, params: ValidationError(_build(message), _build(code), _build(params)),
}
