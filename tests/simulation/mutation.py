"""The registry of known bugs. `mutated()` switches one on, to prove that the checks can fail.

A mutation replaces functions of the code under test. That code knows nothing of it.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any, Final

from tests.simulation.faults import names_of

Patch = tuple[Any, str, Any]  # object, attribute, replacement


@dataclass(frozen=True, slots=True)
class Mutation:
    """A bug. `patches()` imports what it changes, and gives the changes."""

    name: str
    bug: str
    patches: Callable[[], list[Patch]]
    workload: str = "kv"  # of the simulation that finds it
    # The only fault of that run, if any, so that the bug stays easy to find when the protocol changes.
    fault: str = ""
    learners: int = 0  # the most temporary learners in that run

    @property
    def leases(self) -> bool:
        """Whether that run has leases."""
        return bool(self.fault) and self.fault not in names_of("applications")


MUTATIONS: Final[dict[str, Mutation]] = {}


def mutation(
    name: str, bug: str, *, workload: str = "kv", fault: str = "", learners: int = 0
) -> Callable[[Callable[[], list[Patch]]], Callable[[], list[Patch]]]:
    """Put a mutation into the registry."""

    def register(patches: Callable[[], list[Patch]]) -> Callable[[], list[Patch]]:
        MUTATIONS[name] = Mutation(name, bug, patches, workload, fault, learners)
        return patches

    return register


@contextmanager
def mutated(name: str) -> Iterator[None]:
    """Switch one mutation on. Raises KeyError for a name that is none, AttributeError where the code has moved on."""
    with ExitStack() as stack:
        for patch in MUTATIONS[name].patches():
            stack.enter_context(patched(*patch))
        yield


@contextmanager
def patched(target: Any, attribute: str, replacement: Any) -> Iterator[None]:
    """Exchange one attribute."""
    original = getattr(target, attribute)
    setattr(target, attribute, replacement)
    try:
        yield
    finally:
        setattr(target, attribute, original)
