"""The conditions that may differ between two nodes, and what a command should use instead of each."""

from __future__ import annotations

from typing import Final, NamedTuple


class Condition(NamedTuple):
    """One difference to the first run."""

    name: str
    # Completes the sentence "the command depends on …".
    words: str
    # Names the run in which this condition was different: "at another time".
    there: str
    advice: str
    # Variables of the process that make the difference. Without any, worker.py and sources.py make it.
    environment: dict[str, str] = {}


BASE_ENVIRONMENT: Final = {"PYTHONHASHSEED": "1", "TZ": "UTC", "LANG": "C.UTF-8", "LC_ALL": "C.UTF-8"}
OTHER_LOCALE: Final = {"LANG": "POSIX", "LC_ALL": "POSIX"}

# These two concern a process as a whole. A difference that they cause appears under all other conditions too.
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
        "where it had been run before",
        "keep nothing in memory from one command to the next",
    ),
    Condition("clock", "the clock", "at another time", "take ctx.now"),
    Condition("random", "chance", "by other chance", "take ctx.random, or ctx.uuid()"),
    Condition("host", "its host's name or process id", "on another host", "give it as an argument"),
    Condition("rows", "the order of rows that no order_by() asks for", "with rows in another order", "add order_by()"),
    Condition("keys", "the counter of automatic keys", "with a counter further on", "take ctx.index for the key"),
    Condition("hash", "the order of a set, or hash()", "with another hash seed", "sort it", {"PYTHONHASHSEED": "2"}),
    Condition("zone", "its process's time zone", "in another time zone", "use ctx.now", {"TZ": "Pacific/Kiritimati"}),
    Condition(
        "locale", "its process's locale or environment", "in another locale", "give it as an argument", OTHER_LOCALE
    ),
)
BY_NAME: Final = {condition.name: condition for condition in CONDITIONS}
