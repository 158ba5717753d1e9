"""The conditions that may differ between two nodes, and what a command should use instead of each."""

from __future__ import annotations

from typing import Final, NamedTuple


class Condition(NamedTuple):
    """One way in which a run differs from the first."""

    name: str
    # Completes the sentence "the command depends on …".
    description: str
    # Names the run in which this condition was different: "at another time".
    there: str
    advice: str
    # Environment variables that produce the condition. If there are none, worker.py and sources.py produce it.
    environment: dict[str, str] = {}


BASE_ENVIRONMENT: Final = {"PYTHONHASHSEED": "1", "TZ": "UTC", "LANG": "C.UTF-8", "LC_ALL": "C.UTF-8"}
OTHER_LOCALE: Final = {"LANG": "POSIX", "LC_ALL": "POSIX"}

# These two affect a whole process, so a difference that they cause also appears under every other condition.
NOISE: Final = ("again", "memory")
CONDITIONS: Final = (
    Condition(
        "again",
        "something that is different in each process (an address, a file, a service)",
        "in another process",
        "take everything from arguments, ctx and the database",
    ),
    Condition(
        "memory",
        "what its process has run before",
        "after an earlier run in the same process",
        "keep nothing in memory from one command to the next",
    ),
    Condition("clock", "the clock", "at another time", "use ctx.now"),
    Condition("random", "randomness", "with another random seed", "use ctx.random or ctx.uuid()"),
    Condition("host", "its host's name or process id", "on another host", "pass it as an argument"),
    Condition("rows", "the order of rows without order_by()", "with rows in another order", "add order_by()"),
    Condition("keys", "the auto-increment counter", "with a higher counter", "use ctx.index for the key"),
    Condition("hash", "the order of a set, or hash()", "with another hash seed", "sort it", {"PYTHONHASHSEED": "2"}),
    Condition("zone", "its process's time zone", "in another time zone", "use ctx.now", {"TZ": "Pacific/Kiritimati"}),
    Condition(
        "locale", "its process's locale or environment", "in another locale", "pass it as an argument", OTHER_LOCALE
    ),
)
BY_NAME: Final = {condition.name: condition for condition in CONDITIONS}
