"""A transaction's open savepoints, and the LISTEN and UNLISTEN statements that wait for its commit.

The transaction runs on the primary, but the application listens on this host's server. Those statements are therefore
held back until the commit, and a rollback to a savepoint must discard the ones that followed that savepoint.
"""

from typing import NamedTuple


class Savepoint(NamedTuple):
    name: str  # as SQL


class Listen(NamedTuple):
    sql: str  # a LISTEN or UNLISTEN


class PendingActions:
    """The savepoints and LISTEN statements of one transaction, in the order in which it has run them."""

    def __init__(self) -> None:
        self._actions: list[Savepoint | Listen] = []

    @property
    def savepoints(self) -> list[str]:
        """The names of the open savepoints, beginning with the outermost."""
        return [action.name for action in self._actions if isinstance(action, Savepoint)]

    @property
    def listens(self) -> list[str]:
        return [action.sql for action in self._actions if isinstance(action, Listen)]

    def add_listen(self, sql: str) -> None:
        self._actions.append(Listen(sql))

    def add_savepoint(self, name: str) -> None:
        self._actions.append(Savepoint(name))

    def release(self, name: str) -> None:
        """Remove the savepoint and the ones inside it, but keep their LISTEN statements."""
        position = self._find_savepoint(name)
        if position is not None:
            self._actions[position:] = [action for action in self._actions[position:] if isinstance(action, Listen)]

    def release_all(self) -> list[str]:
        """Remove all savepoints, and return the statements that release them."""
        statements = [f"RELEASE {name}" for name in reversed(self.savepoints)]
        self._actions = [action for action in self._actions if isinstance(action, Listen)]
        return statements

    def roll_back_to(self, name: str) -> None:
        """Remove everything after the savepoint, which stays open."""
        position = self._find_savepoint(name)
        if position is not None:
            del self._actions[position + 1 :]

    def _find_savepoint(self, name: str) -> int | None:
        """Return the position of the savepoint with this name, or None.

        If several savepoints have the name, PostgreSQL uses the newest.
        """
        for position in reversed(range(len(self._actions))):
            action = self._actions[position]
            if isinstance(action, Savepoint) and action.name == name:
                return position
        return None
