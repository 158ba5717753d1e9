"""Restores the result of a command or of an idempotent transaction for its caller."""

from typing import Any

from raftlog.commands.registry import idempotent_result_types, registry
from raftlog.commands.values import codec
from raftlog.commands.values.encryption import KeyMissing, decrypt
from raftlog.commands.values.named import Mismatch
from raftlog.commands.values.value_type import ValueType


def decode_result(encoded: bytes, result_type: ValueType | None = None) -> Any:
    """Return the result of work that has committed. By default, its type is that of the function that it names.

    Raises TypeError if this process's code or secrets cannot restore the result.
    """
    try:
        result = codec.decode(decrypt(encoded))
    except KeyMissing as error:
        raise TypeError(
            f"the call has committed and taken effect, but its result {error}. Do not repeat the call"
        ) from None
    if not isinstance(result, codec.TypedResult):
        return result
    committed = f"the call of {result.function!r} has committed, but"
    if result_type is None:
        command = registry.get(result.function)
        result_type = command.result_type if command else idempotent_result_types.get(result.function)
    if result_type is None:
        raise TypeError(f"{committed} this process lacks the code that describes its result. Do not repeat the call")
    try:
        return result_type.receive(result.value)
    except Mismatch as error:
        raise TypeError(
            f"{committed} this process has an annotation for the result that {error}. Do not repeat the call"
        ) from None
    except Exception as error:  # from `__post_init__()`, and the caller must not take it for the function's
        raise TypeError(f"{committed} its result cannot be restored: {error}. Do not repeat the call") from error
