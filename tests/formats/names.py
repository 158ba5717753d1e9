"""Finds the class that a fixture belongs to. A type is known by its class name, so that its module can move."""

from collections.abc import Iterable

# The name in a fixture -> the name of the class today. An earlier name can't be given to another stored type.
RENAMED = {
    "raft.transport.handshake.About": "HandshakeInfo",  # 0.1.0 has two classes called About
}


def by_class_name(kinds: Iterable[type]) -> dict[str, type]:
    """Return the classes by their names, which must differ, or one would be checked against the other's fixture."""
    found: dict[str, type] = {}
    for kind in sorted(kinds, key=lambda each: (each.__name__, each.__module__)):
        name = kind.__name__
        first = found.setdefault(name, kind)
        assert first is kind, (
            f"{first.__module__}.{name} and {kind.__module__}.{name} have the same class name, but fixtures find a "
            "type by that name. Give the newer class another one"
        )
    return found


def current_name(stored_name: str) -> str:
    """Return today's class name for the name of a fixture. Those of 0.1.0 begin with a module's name."""
    class_name = stored_name.rpartition(".")[2]
    return RENAMED.get(stored_name) or RENAMED.get(class_name, class_name)


def advice_for_missing(stored_names: list[str]) -> str:
    return (
        f"no class has the name of these fixtures: {stored_names}. If you have renamed one, add "
        '"OldName": "NewName" to RENAMED in tests/formats/names.py. A stored type cannot be removed'
    )
