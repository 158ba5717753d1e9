"""Restores arguments and results by their annotations, and refuses values that would not arrive as they were sent.

The log names none of the project's classes, so the receiver converts a value to the annotated type (readers.py). The
sender first makes the same round trip and compares, so whatever a conversion would lose is reported before anything is
proposed or committed.
"""

import contextlib
import types
import typing
from typing import Any, NamedTuple

from raftlog.commands.values import codec, named
from raftlog.commands.values.codec import CannotEncode
from raftlog.commands.values.comparison import compare, shown
from raftlog.commands.values.named import Mismatch
from raftlog.commands.values.readers import Reader, ReaderBuilder, WrongType


class UnresolvedAnnotation(TypeError):
    """An annotation uses a name that is not defined at run time."""


class _Resolved(NamedTuple):
    read_own: Reader  # for the sender's round trip
    read_stored: Reader
    unconverted: frozenset[type]  # the types of the values that need no reader


class ValueType:
    """The annotation of one parameter or result. Thread-safe.

    Args:
        annotation: A type, or the source text of one.
        namespace: The globals in which such a text is evaluated.
        is_optional: Whether None is allowed too, as for `note: str = None`.
        subject: What an error calls the annotation.

    Raises:
        TypeError: No value of this type can be replicated. For a forward reference, the methods raise this instead.
    """

    def __init__(
        self,
        annotation: Any = Any,
        namespace: dict[str, Any] | None = None,
        *,
        is_optional: bool = False,
        subject: str = "the annotation",
    ) -> None:
        self._is_optional = is_optional
        self._annotation = annotation
        self._namespace = namespace or {}
        self._subject = subject
        self._resolved: _Resolved | None = None  # racing threads set equivalent values
        with contextlib.suppress(UnresolvedAnnotation):  # the module may define the name further down
            self.resolve()

    def resolve(self) -> _Resolved:
        """Resolve the annotation on first use, and return the result.

        Raises TypeError if the annotation is not supported, or uses an undefined name.
        """
        if self._resolved is None:
            try:
                self._resolved = self._resolve()
            except (NameError, AttributeError) as error:
                raise UnresolvedAnnotation(
                    f"{self._subject} cannot be resolved: {error}. Import or define that name at the top level of "
                    "the module that uses it, outside `if TYPE_CHECKING:`"
                ) from None
            except ImportError as error:  # of a lazy import, which may succeed once a cycle of modules has loaded
                raise UnresolvedAnnotation(f"{self._subject} cannot be resolved: {error}") from error
            except TypeError as error:
                raise TypeError(f"{self._subject} is not supported: {error}") from None
        return self._resolved

    def _resolve(self) -> _Resolved:
        holder = types.SimpleNamespace(__annotations__={"value": self._annotation})
        hint = typing.get_type_hints(holder, self._namespace, include_extras=True)["value"]
        if hint in (typing.NoReturn, typing.Never):
            hint = type(None)
        unconverted = frozenset(kind for kind in named.SCALARS if hint in (kind, Any))
        if self._is_optional:
            hint = typing.Optional[hint]  # noqa: UP045  (not every annotation supports `|`)
        return _Resolved(ReaderBuilder(strict=False).build(hint), ReaderBuilder(strict=True).build(hint), unconverted)

    def receive(self, stored: Any) -> Any:
        """Convert a value from codec.decode(), which another release may have stored, to this type.

        Raises Mismatch if the value would lose its meaning, and whatever a dataclass's `__post_init__()` raises.
        """
        resolved = self._resolved or self.resolve()
        return stored if type(stored) in resolved.unconverted else resolved.read_stored(stored)

    def check(self, value: Any) -> Any:
        """Return `value` in the form that the receiver will get. Raises CannotEncode unless that is the same value."""
        resolved = self._resolved or self.resolve()
        if type(value) in resolved.unconverted and _is_encodable(value):
            return value  # most values are keys and names, for which the round trip would take longer than a query
        stored = codec.decode(codec.encode(value))
        try:
            arrived = resolved.read_own(stored)
        except WrongType as error:
            raise _does_not_fit(value, error.detail) from None
        except Mismatch as error:
            raise _does_not_fit(value, f"the annotation {error}") from None
        except (TypeError, ValueError, RecursionError) as error:  # `__post_init__()` may reject the fields
            raise _does_not_fit(value, str(error)) from None
        compare(value, arrived)
        return arrived


def _is_encodable(scalar: Any) -> bool:
    if type(scalar) is int:
        return codec.MIN_INT <= scalar <= codec.MAX_INT
    if type(scalar) is not str or scalar.isascii():
        return True
    return codec.try_to_encode(scalar) is not None  # the text may contain a surrogate


def _does_not_fit(value: Any, detail: str) -> CannotEncode:
    advice = f"; annotate it with {type(value).__qualname__}" if hasattr(value, "_fields") else ""
    return CannotEncode("", f"is {shown(value)}, which does not fit its annotation: {detail}{advice}")


def encode_result(function: str, checked: Any) -> bytes:
    """Encode a result, with its function's name if it needs an annotation: outcome() is not told the function."""
    encoded = codec.encode(checked)
    if not named.is_built_in(checked):
        try:
            compare(checked, codec.decode(encoded))
        except CannotEncode:
            return codec.as_typed_result(function, encoded)
    return encoded
