"""Makes an instance of any of raftlog's exceptions."""

import inspect

_VALUES = {int: 7, float: 1.5}  # by annotation. Any other parameter gets its own name


def example_of(kind: type[Exception]) -> Exception:
    if not inspect.isfunction(kind.__init__):
        return kind("text")
    parameters = inspect.signature(kind).parameters.values()
    return kind(*(_VALUES.get(each.annotation, each.name) for each in parameters))
