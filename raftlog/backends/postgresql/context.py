"""Records the statements that changed a transaction's settings, so that they can be replayed after the commit.

raftlog rolls back the local transaction at commit, and PostgreSQL then discards its settings.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from raftlog.backends.statements import Kind


class _Sent(NamedTuple):
    savepoint: str  # its name as in SQL; "": this is a setting
    sql: str
    parameters: Any = None
    lasts: bool = False  # the setting outlives the transaction


class Context:
    """One transaction's statements, in order. Only interceptor.py changes the fields, on the connection's thread."""

    def __init__(self) -> None:
        self._sent: list[_Sent] = []  # only those that are in force

    def set(self, sql: str, parameters: Any, *, lasts: bool) -> None:
        self._sent.append(_Sent("", sql, parameters, lasts))

    def savepoint(self, kind: Kind, name: str) -> None:
        """PostgreSQL has accepted a SAVEPOINT, RELEASE or ROLLBACK TO."""
        if kind is Kind.SAVEPOINT:
            self._sent.append(_Sent(name, f"SAVEPOINT {name}"))
            return
        position = max(position for position, one in enumerate(self._sent) if one.savepoint == name)
        since = self._sent[position:]
        self._sent[position:] = since[:1] if kind is Kind.ROLLBACK_TO else [one for one in since if not one.savepoint]

    def has_settings(self) -> bool:
        return any(not one.savepoint for one in self._sent)

    def settings(self) -> list[tuple[str, Any]]:
        """Return the settings that persist after the commit."""
        return [(one.sql, one.parameters) for one in self._sent if one.lasts]
