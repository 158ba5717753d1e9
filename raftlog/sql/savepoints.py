"""Follows the savepoints of a connection by its statements, whether Django or the project has written them."""

from collections.abc import Iterator
from typing import Any

from raftlog.sql.statements import KINDS, StatementKind
from raftlog.sql.text import text_of
from raftlog.sql.tokens import TokenKind, statements


class SavepointStack:
    """Remembers a position in the caller's own history for each open savepoint. Earlier savepoints are at 0."""

    def __init__(self) -> None:
        self._open: list[tuple[str, int]] = []

    def follow(self, sql: Any, connection: Any, position: int) -> int:
        """Take note of `sql`, which has run at `position`. Return the position to which it has rolled back."""
        for kind, name in _savepoint_statements(sql, connection):
            if kind is StatementKind.SAVEPOINT:
                self._open.append((name, position))
                continue
            found = max((index for index, (each, _) in enumerate(self._open) if each == name), default=-1)
            if kind is StatementKind.RELEASE:
                del self._open[max(found, 0) :]
            else:
                position = self._open[found][1] if found >= 0 else 0
                del self._open[found + 1 :]
        return position


def _savepoint_statements(sql: Any, connection: Any) -> Iterator[tuple[StatementKind, str]]:
    """Yield the kind and the savepoint's name, which is empty for a rollback of the whole transaction."""
    text = text_of(sql, connection.connection)
    if text.startswith(("SELECT ", "INSERT ", "UPDATE ", "DELETE ")) and ";" not in text:  # these may have megabytes
        return
    for words in statements(text, connection.vendor):
        kind = StatementKind.ROLLBACK if words[0] == "ABORT" else KINDS.get(words[0])
        if kind is StatementKind.ROLLBACK and "TO" not in (words[1], words[2]):
            yield kind, ""
        elif kind in (StatementKind.SAVEPOINT, StatementKind.RELEASE, StatementKind.ROLLBACK):
            names = [token for token in words.tokens if token.kind != TokenKind.OTHER]  # without MySQL's backticks
            yield kind, names[-1].text.lower()
