"""Remembers the statements that made a transaction's savepoints and settings, so that they can be sent again.

raftlog rolls a local transaction back in two places: at its commit, and in Transaction.renew_snapshot(). PostgreSQL
then forgets its savepoints and settings.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from raftlog.backends.statements import Kind


class _Sent(NamedTuple):
    savepoint: str  # its name as in SQL; "": this is a setting
    sql: str
    parameters: Any = None
    lasts: bool = False  # the setting holds after the transaction, too


class Context:
    """One transaction's statements, in order. Only interceptor.py changes the fields, on the connection's thread."""

    def __init__(self) -> None:
        self._sent: list[_Sent] = []  # only those that are in force
        # A function or trigger of the project has run, and may have set anything: a new transaction would differ.
        self.is_opaque = False

    def set(self, sql: str, parameters: Any, *, lasts: bool) -> None:
        self._sent.append(_Sent("", sql, parameters, lasts))

    def savepoint(self, kind: Kind, name: str) -> None:
        """PostgreSQL has accepted a SAVEPOINT, RELEASE or ROLLBACK TO."""
        if kind is Kind.SAVEPOINT:
            self._sent.append(_Sent(name, f"SAVEPOINT {name}"))
            return
        place = max(place for place, one in enumerate(self._sent) if one.savepoint == name)
        since = self._sent[place:]
        self._sent[place:] = since[:1] if kind is Kind.ROLLBACK_TO else [one for one in since if not one.savepoint]

    def has_settings(self) -> bool:
        return any(not one.savepoint for one in self._sent)

    def statements(self) -> list[tuple[str, Any]]:
        """All statements, for a new local transaction."""
        return [(one.sql, one.parameters) for one in self._sent]

    def settings(self) -> list[tuple[str, Any]]:
        """The settings that go on after the commit."""
        return [(one.sql, one.parameters) for one in self._sent if one.lasts]
