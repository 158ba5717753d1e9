"""Checks the auto-increment keys of all committed inserts (rule: keys in order).

If one insert was acknowledged before another into the same table began, the second has the higher key. No key is used
twice, even after its row was deleted. An insert begins with its statement, and is acknowledged with its transaction.
"""

from tests.simulation.safety import Violation
from tests.simulation.sql.attempt import Attempt


class KeyOrder:
    def __init__(self) -> None:
        # Table -> key -> when its insert began, and the transaction or command that it was part of.
        self._inserts: dict[str, dict[int, tuple[float, Attempt]]] = {}

    def add(self, table: str, key: int, began_at: float, attempt: Attempt) -> None:
        """Record a committed insert. Raises Violation."""
        inserts = self._inserts.setdefault(table, {})
        if key in inserts:
            text = f"key {key} of {table}:\n{inserts[key][1].text()}\n{attempt.text()}"
            raise Violation("no key is used twice", text)
        inserts[key] = began_at, attempt

    def check(self) -> None:
        """Raises Violation."""
        for table, inserts in self._inserts.items():
            latest = min(inserts)  # of the lower keys, the one whose insert began last
            for key, (began_at, attempt) in sorted(inserts.items()):
                if attempt.acknowledged_at < inserts[latest][0]:
                    text = f"key {key} of {table} was acknowledged before the insert of {latest} began"
                    raise Violation("keys in order", f"{text}:\n{attempt.text()}\n{inserts[latest][1].text()}")
                if began_at > inserts[latest][0]:
                    latest = key
