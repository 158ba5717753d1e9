"""shrink() makes a program smaller for as long as the sides still differ."""

import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from tests.differential.steps import Step, printed

MAX_SECONDS: Final = 90  # for making one program smaller


@dataclass(frozen=True)
class Difference:
    """The sides differ after the last of `steps`. `words` describe how."""

    steps: tuple[Step, ...]
    kind: str
    words: str

    def __str__(self) -> str:
        return f"{printed(self.steps)}\n---\n{self.words}"


def shrink(difference: Difference, run: Callable[[Sequence[Step]], Difference | None]) -> Difference:
    """The smallest program found that still makes the sides differ."""
    until = time.monotonic() + MAX_SECONDS
    size = max(1, len(difference.steps) // 2)
    while True:
        for candidate in without(difference.steps, size):
            if time.monotonic() > until:
                return difference
            smaller = run(candidate)
            if smaller is not None and smaller.kind == difference.kind:
                difference = smaller
                break
        else:
            if size == 1:
                return difference
            size //= 2


def without(steps: tuple[Step, ...], size: int) -> Iterator[tuple[Step, ...]]:
    """Programs that lack `size` successive steps, from the end on. With size 1, also those that lack a step's child."""
    for start in reversed(range(0, len(steps), size)):
        yield steps[:start] + steps[start + size :]
    if size == 1:
        for place, step in enumerate(steps):
            for fewer in without(step.children, 1) if step.children else ():
                yield (*steps[:place], replace(step, children=fewer), *steps[place + 1 :])
