"""Runs command middleware in the caller (rule: caller's context)."""

from typing import Any, Final, NamedTuple
from urllib.parse import urlencode

from raftlog.commands.middleware.base import CommandMiddleware
from raftlog.commands.middleware.loading import BUILT_IN, Chain, configured, has_project_middleware
from raftlog.commands.values.codec import CannotEncode
from raftlog.commands.values.value_type import ValueType
from raftlog.exceptions import InvalidArguments

_UNANNOTATED: Final = ValueType()


class Captured(NamedTuple):
    """A caller's context. `values` and `required` become CommandBody.context and CommandBody.required."""

    values: dict[str, Any]
    required: list[str]
    key_namespace: str


def capture(chain: Chain) -> Captured:
    """Collect the caller's context from each middleware. Raises InvalidArguments, and whatever a middleware raises."""
    values, required = {}, []
    for middleware in chain:
        value = middleware.capture()
        if middleware.required:
            required.append(middleware.name)
        if value is not None or middleware.required:
            values[middleware.name] = value if middleware in BUILT_IN else _checked(middleware, value)
    return Captured(values, required, key_namespace() if has_project_middleware(chain) else "")


def key_namespace() -> str:
    """Return the namespace of the calling code's keys, such as "tenant=south", or "" if there is none."""
    parts = {middleware.name: middleware.key_namespace() for middleware in configured()}
    for name, part in parts.items():
        if not isinstance(part, str):
            raise TypeError(
                f"key_namespace() of the command middleware {name!r} returned a {type(part).__name__}; return a str"
            )
    return urlencode(sorted((name, part) for name, part in parts.items() if part))


def _checked(middleware: CommandMiddleware, value: Any) -> Any:
    try:
        return _UNANNOTATED.check(value)
    except CannotEncode as error:
        raise InvalidArguments(
            f"capture() of the command middleware {middleware.name!r} must return plain values: {error}"
        ) from None
