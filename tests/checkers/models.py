"""Sequential models for the linearizability checker. A model knows the answer of each operation that runs alone.

For a model of your own, write a subclass of `Model` with `init()` and `step()`.
"""

from collections.abc import Hashable
from typing import Any

from tests.checkers.history import Operation


class Model:
    """Base of all models. States are hashable, and are never changed in place.

    1. `init()` returns the state before any operation.
    2. `step(state, operation)` returns (True, next state) if the operation may answer `operation.output` in that
       state. Else it returns (False, anything). An operation that is_unknown may always answer.
    3. `partition(operation)` returns a value. Operations with different values never influence each other, so each
       part of the history is checked alone.
    4. `is_read(operation)` is true only if the operation, with its answer, never changes a state.
    """

    def init(self) -> Hashable:
        raise NotImplementedError

    def step(self, state: Any, operation: Operation) -> tuple[bool, Any]:
        raise NotImplementedError

    def partition(self, operation: Operation) -> Hashable:
        return None

    def is_read(self, operation: Operation) -> bool:
        return False


class Register(Model):
    """`write(value)` and `read() -> value`. A new register holds `initial`."""

    def __init__(self, initial: Hashable = None) -> None:
        self.initial = initial

    def init(self) -> Hashable:
        return self.initial

    def step(self, state: Any, operation: Operation) -> tuple[bool, Any]:
        if operation.action == "write":
            return True, operation.argument
        if operation.action == "read":
            return operation.is_unknown or operation.output == state, state
        raise ValueError(f"{type(self).__name__} has no action {operation.action!r}")

    def is_read(self, operation: Operation) -> bool:
        return operation.action == "read" or operation.output is False


class CompareAndSetRegister(Register):
    """A register that also has `compare_and_set((expected, value)) -> bool`."""

    def step(self, state: Any, operation: Operation) -> tuple[bool, Any]:
        if operation.action != "compare_and_set":
            return super().step(state, operation)
        expected, value = operation.argument
        matches = state == expected
        return operation.is_unknown or operation.output == matches, value if matches else state


class KeyValueMap(Model):
    """A map whose keys are checked one by one. A key without a value has None.

    - `get() -> value`, and `put(value)`
    - `delete() -> whether the key had a value`
    - `compare_and_set((expected, value)) -> bool`
    - `append(item) -> the tuple with the item at its end`. It shows every command that was lost or applied twice.
    """

    def init(self) -> Hashable:
        return None

    def step(self, state: Any, operation: Operation) -> tuple[bool, Any]:
        answer, after = map_step(state, operation.action, operation.argument)
        return operation.is_unknown or operation.output == answer, after

    def partition(self, operation: Operation) -> Hashable:
        return operation.key  # type: ignore[no-any-return]

    def is_read(self, operation: Operation) -> bool:
        return operation.action == "get" or operation.output is False


def map_step(value: Any, action: str, argument: Any) -> tuple[Any, Any]:
    """(answer, new value) of one action on the value of one key."""
    if action == "get":
        return value, value
    if action == "put":
        return None, argument
    if action == "delete":
        return value is not None, None
    if action == "compare_and_set":
        expected, new = argument
        return (True, new) if value == expected else (False, value)
    if action == "append":
        items = value if isinstance(value, tuple) else ()
        after = (*items, argument)
        return after, after
    raise ValueError(f"KeyValueMap has no action {action!r}")
