"""The standard library's classes of dates, also while freezegun has put its subclasses in their place.

msgspec accepts neither those subclasses nor their instances. freezegun replaces the classes in the namespace of every
module, so they are looked up on each use.
"""

from typing import Any


def unfrozen(kind: Any) -> Any:
    """Return the class for which a class of freezegun stands, or else `kind` itself."""
    if isinstance(kind, type) and kind.__module__.partition(".")[0] == "freezegun":
        return next((base for base in kind.__mro__ if base.__module__ == "datetime"), kind)
    return kind
