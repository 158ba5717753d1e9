"""How a failure is provoked: a generator under the title of its row.

@provokes("A node's process has ended")
def ended(operator):
    operator.cluster["c"].kill()
    yield "a"      # there `raft status` is read, whose steps are then carried out
    ...            # what no command does, before the steps: settings are corrected, a disk has room again
    yield          # the steps have been taken
    ...            # what else the next failure needs
"""

from collections.abc import Callable, Iterator

from tests.processes.failures.operator import Operator

Provocation = Callable[[Operator], Iterator[str | None]]

PROVOKED: dict[str, Provocation] = {}


def provokes(title: str) -> Callable[[Provocation], Provocation]:
    def register(provocation: Provocation) -> Provocation:
        assert title not in PROVOKED
        PROVOKED[title] = provocation
        return provocation

    return register
