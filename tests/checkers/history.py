"""A history for the linearizability checker: the operations of all clients, with the times of calls and answers.

An operation without an answer has an *unknown outcome*: it may take effect at any time after its call, or never. An
operation that certainly had no effect, such as a refused one, does not belong in a history.
"""

import json
import math
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Final


class _Unknown:
    """The output of an operation without an answer."""

    def __repr__(self) -> str:
        return "?"


UNKNOWN: Final = _Unknown()


@dataclass(slots=True, eq=False)
class Operation:
    """One call of a client. Times are seconds on any one clock that all clients share."""

    client: str
    action: str
    argument: Any = None
    key: Any = None
    invoked_at: float = 0.0
    returned_at: float = math.inf
    output: Any = UNKNOWN

    @property
    def is_unknown(self) -> bool:
        return self.output is UNKNOWN

    def __str__(self) -> str:
        key = "" if self.key is None else f"{self.key}"
        argument = "" if self.argument is None else f"{self.argument!r}"
        inside = ", ".join(part for part in (key, argument) if part)
        return f"{self.client}: {self.action}({inside}) -> {self.output!r}"


class History:
    """Operations in the order of their calls. Not thread-safe: each thread has its own history, and they are joined."""

    def __init__(self, operations: Iterable[Operation] = ()) -> None:
        self.operations: list[Operation] = list(operations)

    def __len__(self) -> int:
        return len(self.operations)

    def __iter__(self) -> Iterator[Operation]:
        return iter(self.operations)

    def invoke(self, client: str, action: str, argument: Any = None, *, key: Any = None, at: float) -> Operation:
        """Record a call. Pass the operation to complete() or forget() later. Else its outcome stays unknown."""
        operation = Operation(client, action, argument, key, at)
        self.operations.append(operation)
        return operation

    def complete(self, operation: Operation, output: Any, *, at: float) -> None:
        """Record the answer."""
        if at < operation.invoked_at:
            raise ValueError(f"{operation} returned at {at}, before its call at {operation.invoked_at}")
        operation.output = output
        operation.returned_at = at

    def forget(self, operation: Operation) -> None:
        """Remove a call that was refused, and so never has an effect."""
        self.operations.remove(operation)

    def to_json_lines(self) -> str:
        """One line for each operation. Keys, arguments and outputs must be JSON values."""
        return "".join(json.dumps(_as_dict(operation)) + "\n" for operation in self.operations)

    @classmethod
    def from_json_lines(cls, text: str) -> History:
        """The inverse of to_json_lines(). The text may be the joined files of several clients."""
        operations = [_from_dict(json.loads(line)) for line in text.splitlines() if line.strip()]
        return cls(sorted(operations, key=lambda operation: operation.invoked_at))


def _as_dict(operation: Operation) -> dict[str, Any]:
    fields: dict[str, Any] = {
        "client": operation.client,
        "action": operation.action,
        "invoked_at": operation.invoked_at,
    }
    if operation.argument is not None:
        fields["argument"] = operation.argument
    if operation.key is not None:
        fields["key"] = operation.key
    if not operation.is_unknown:
        fields |= {"returned_at": operation.returned_at, "output": operation.output}
    return fields


def _from_dict(fields: dict[str, Any]) -> Operation:
    return Operation(
        client=fields["client"],
        action=fields["action"],
        argument=_frozen(fields.get("argument")),
        key=_frozen(fields.get("key")),
        invoked_at=fields["invoked_at"],
        returned_at=fields.get("returned_at", math.inf),
        output=_frozen(fields["output"]) if "output" in fields else UNKNOWN,
    )


def _frozen(value: Any) -> Any:
    """Turn JSON lists into tuples, because the states of models are hashable."""
    return tuple(_frozen(item) for item in value) if isinstance(value, list) else value
