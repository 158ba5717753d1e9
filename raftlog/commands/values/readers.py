"""Builds the function that converts a decoded value to its annotated type (rule: stored values).

Members and fields are matched by name here. The parts of an annotation that have neither are left to msgspec.
"""

import contextlib
import dataclasses
import datetime
import enum
import typing
import uuid
from collections import abc
from typing import Annotated, Any, Final, Literal, get_args

import msgspec

from raftlog.commands.values import hints, named
from raftlog.commands.values.codec import CannotEncode, try_to_encode
from raftlog.commands.values.comparison import compare
from raftlog.commands.values.named import EnumMember, Mismatch, Record

# Raises Mismatch, and whatever a dataclass's `__post_init__()` raises. Thread-safe.
type Reader = abc.Callable[[Any], Any]

# The codec preserves these, so msgspec must not parse them from a str. Decimal is absent so that an int is accepted.
_PRESERVED: Final = (bytes, datetime.datetime, datetime.date, datetime.time, datetime.timedelta, uuid.UUID)
_MAPPINGS: Final = (dict, abc.Mapping, abc.MutableMapping)
_COLLECTIONS: Final[dict[Any, type]] = {
    **dict.fromkeys((list, abc.Collection, abc.Sequence, abc.MutableSequence), list),
    **dict.fromkeys((set, abc.Set, abc.MutableSet), set),
    frozenset: frozenset,
    tuple: tuple,
}


class WrongType(Mismatch):
    """`detail` may quote the value, and so is only for the sender."""

    def __init__(self, detail: str) -> None:
        super().__init__("the value does not fit")
        self.detail = detail


class Form(enum.Enum):
    """What tells the options of a union apart."""

    SCALAR = "scalar"
    MEMBER = "Enum"
    NAMED_TUPLE = "named tuple"
    MAPPING = "dict, TypedDict or dataclass"
    COLLECTION = "list, tuple or set"


class ReaderBuilder:
    """Builds the readers for annotations. Not thread-safe.

    Args:
        strict: Whether the readers refuse a conversion that could change a value's meaning. The sender's readers need
            not, because the sender compares the result with the original.
    """

    def __init__(self, *, strict: bool) -> None:
        self._strict = strict
        self._building: list[tuple[Any, Reader]] = []  # the enclosing annotations, for a recursive type

    def build(self, annotation: Any) -> Reader:
        """Return the function that converts a decoded value to this annotation.

        Raises NameError for an undefined name, and TypeError if the annotation is not supported.
        """
        annotation = hints.unwrap(annotation)
        for enclosing, deferred in self._building:
            if enclosing == annotation:
                return deferred
        self._building.append((annotation, lambda stored: reader(stored)))
        reader: Reader = self._builder_for(annotation)(annotation)
        self._building.pop()
        return reader

    def _builder_for(self, annotation: Any) -> abc.Callable[[Any], Reader]:
        kind = hints.class_of(annotation)
        for applies, builder in (
            (hints.is_plain(annotation), self._plain),
            (hints.is_union(annotation), self._union),
            (kind is Annotated, self._annotated),
            (kind is Literal, self._literal),
            (hints.is_subclass(kind, enum.Enum), self._member),
            (named.is_record_class(kind), self._record),
            (hints.is_typed_dict(kind), self._typed_dict),
            (kind in _MAPPINGS, self._mapping),
            (kind in _COLLECTIONS, self._collection),
        ):
            if applies:
                return builder
        raise hints.unsupported(kind)

    def _plain(self, annotation: Any) -> Reader:
        hints.refuse_unsupported(annotation)
        unconverted = _unconverted_types(annotation)

        def read(stored: Any) -> Any:
            if type(stored) in unconverted:
                return stored
            plain = named.plain(stored, strict=self._strict)
            value = _convert(plain, annotation)
            if self._strict and value is not plain:
                try:
                    compare(plain, value)
                except CannotEncode:
                    raise Mismatch("would change the value") from None
            return value

        return read

    def _union(self, annotation: Any) -> Reader:
        options = hints.options_of(annotation)
        scalars = tuple(each for each in options if _form_of_type(each) is Form.SCALAR and hints.is_plain(each))
        readers = [(_form_of_type(each), self.build(each)) for each in options if each not in scalars]
        if scalars:
            readers.insert(0, (Form.SCALAR, self.build(typing.Union[scalars])))  # noqa: UP007
        forms = [form for form, _ in readers]
        for form in (Form.NAMED_TUPLE, Form.MAPPING, Form.COLLECTION):
            if forms.count(form) > 1:
                raise TypeError(f"unions may not contain more than one {form.value}")

        def read(stored: Any) -> Any:
            given = _form_of_value(stored)
            tries_all = given is Form.SCALAR or given not in forms  # a scalar may be the value of a member
            return _read_with_first([reader for form, reader in readers if tries_all or form is given], stored)

        return read

    def _annotated(self, annotation: Any) -> Reader:
        inner, *metadata = get_args(annotation)
        read_inner = self.build(inner)
        constraints = [each for each in metadata if isinstance(each, msgspec.Meta)]

        def read(stored: Any) -> Any:
            value = read_inner(stored)
            if constraints and type(value).__module__ == "builtins":
                _convert(value, Annotated[(type(value), *constraints)])
            return value

        return read

    def _literal(self, annotation: Any) -> Reader:
        def reader_of(allowed: Any) -> Reader:
            read_type = self.build(type(allowed))

            def read(stored: Any) -> Any:
                if read_type(stored) != allowed:
                    raise WrongType(f"Expected `{annotation}`")
                return allowed

            return read

        readers = [reader_of(each) for each in get_args(annotation)]
        return lambda stored: _read_with_first(readers, stored)

    def _member(self, kind: Any) -> Reader:
        def read(stored: Any) -> Any:
            if isinstance(stored, EnumMember):
                return named.find_member(kind, stored)
            with contextlib.suppress(ValueError, TypeError):
                member = kind(stored)
                if member == stored or not self._strict:
                    return member
            raise WrongType(f"Expected a member of `{kind.__name__}`")

        return read

    def _record(self, annotation: Any) -> Reader:
        kind, types = hints.class_of(annotation), hints.field_types(annotation)
        readers = {name: self.build(types.get(name, Any)) for name in named.declared_fields(kind)}
        takes_positions = issubclass(kind, tuple) and not self._strict

        def read(stored: Any) -> Any:
            if takes_positions and isinstance(stored, list | tuple):
                stored = dict(zip(readers, stored, strict=False))
            fields = self._read_fields(kind, readers, stored)
            if issubclass(kind, tuple) or not hasattr(kind, "__post_init__"):
                return named.new_instance(kind, fields)
            instance = _initialized(kind, fields, stored, readers)
            # The sender compares these instead, because an idempotency key's digest covers only the fields.
            if self._strict and isinstance(stored, Record):
                _restore_attributes(instance, stored.attributes)
            return instance

        return read

    def _typed_dict(self, annotation: Any) -> Reader:
        readers = {name: self.build(hint) for name, hint in hints.field_types(annotation).items()}
        required = hints.required_keys(annotation)

        def read(stored: Any) -> Any:
            fields = self._read_fields(hints.class_of(annotation), readers, stored)
            for name in required:
                if name not in fields:
                    raise Mismatch(f"requires the field {name!r}")
            return fields

        return read

    def _read_fields(self, kind: type, readers: dict[str, Reader], stored: Any) -> dict[str, Any]:
        if not isinstance(stored, dict):
            raise WrongType(f"Expected `{kind.__name__}`")
        if self._strict:
            stored = named.known_fields(stored, readers)
        return {name: readers[name](item) for name, item in stored.items() if name in readers}

    def _mapping(self, annotation: Any) -> Reader:
        read_key, read_item = map(self.build, get_args(annotation))

        def read(stored: Any) -> Any:
            if not isinstance(stored, dict):
                raise WrongType("Expected `dict`")
            return _with_all_items(stored, {read_key(key): read_item(item) for key, item in stored.items()})

        return read

    def _collection(self, annotation: Any) -> Reader:
        kind, arguments = _COLLECTIONS[hints.class_of(annotation)], get_args(annotation)
        accepted: Any = (set, frozenset) if kind in (set, frozenset) else (list, tuple)
        has_fixed_length = kind is tuple and ... not in arguments
        readers = [self.build(each) for each in arguments if each is not ...]

        def read(stored: Any) -> Any:
            if not isinstance(stored, accepted) or (has_fixed_length and len(stored) != len(readers)):
                raise WrongType(f"Expected `{annotation}`")
            if has_fixed_length:
                return tuple(reader(item) for reader, item in zip(readers, stored, strict=True))
            return _with_all_items(stored, kind(map(readers[0], stored)))

        return read


def _initialized(kind: Any, fields: dict[str, Any], stored: dict[str, Any], readers: dict[str, Reader]) -> Any:
    """Run `__post_init__()`, and undo its changes to the stored fields, because it may read a clock or a price."""
    before = {name: try_to_encode(value) for name, value in fields.items()}
    instance = named.new_instance(kind, fields)
    if dataclasses.is_dataclass(kind):  # a Struct has run it already
        instance.__post_init__()
    for name in fields:
        if try_to_encode(getattr(instance, name)) not in (before[name], try_to_encode(stored[name])):
            named.set_attribute(instance, name, readers[name](stored[name]))  # it may have been changed in place
    return instance


def _restore_attributes(instance: Any, stored: dict[str, Any]) -> None:
    for name, computed in named.attributes_of(instance).items():
        if name in stored and not named.is_same(computed, stored[name]):
            named.set_attribute(instance, name, stored[name])


def _unconverted_types(annotation: Any) -> abc.Set[type]:
    """Return types whose values msgspec would return unchanged for this annotation."""
    for kind in named.BUILT_IN:
        if annotation is kind:
            return {kind}
        if annotation == kind | None:
            return {kind, type(None)}
    return named.BUILT_IN if annotation is Any else set()


def _convert(plain: Any, annotation: Any) -> Any:
    try:
        return msgspec.convert(plain, annotation, builtin_types=_PRESERVED)
    except msgspec.ValidationError as error:
        raise WrongType(str(error)) from None


def _with_all_items(stored: Any, value: Any) -> Any:
    """Return the converted container `value`, or raise Mismatch if it has fewer items than `stored`.

    That happens if two Enum members have become aliases of each other.
    """
    if len(value) != len(stored):
        raise Mismatch("would merge two items")
    return value


def _read_with_first(readers: list[Reader], stored: Any) -> Any:
    for reader in readers[:-1]:
        with contextlib.suppress(Mismatch):
            return reader(stored)
    return readers[-1](stored)


def _form_of_type(annotation: Any) -> Form:
    kind = hints.class_of(annotation)
    if kind is Annotated:
        return _form_of_type(hints.unwrap(get_args(annotation)[0]))
    if hints.is_subclass(kind, enum.Enum) or (kind is Literal and not hints.is_plain(annotation)):
        return Form.MEMBER
    if named.is_record_class(kind):
        return Form.NAMED_TUPLE if issubclass(kind, tuple) else Form.MAPPING
    if kind in _MAPPINGS or hints.is_typed_dict(kind):
        return Form.MAPPING
    return Form.COLLECTION if kind in _COLLECTIONS else Form.SCALAR


def _form_of_value(stored: Any) -> Form:
    if isinstance(stored, EnumMember):
        return Form.MEMBER
    if isinstance(stored, dict):
        return Form.NAMED_TUPLE if isinstance(stored, Record) and stored.is_tuple else Form.MAPPING
    return Form.COLLECTION if type(stored) in _COLLECTIONS else Form.SCALAR
