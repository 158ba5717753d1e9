"""Commands of the simulation: they break deferred references, unique values and their own promises now and then."""

import threading
from collections.abc import Callable
from typing import Any, Final

from raftlog.commands.decorator import Command
from raftlog.commands.registry import Registry


class Database(threading.local):
    """The connection of the command that runs in this thread. Its caller sets both fields."""

    execute: Callable[..., list[Any]]
    notify: Callable[[], None]  # adds an on_commit() hook


database: Final = Database()


class Refusal(Exception):
    """Declared by the command that raises it."""


def bump(*, row: int, label: str) -> int:
    rows = database.execute("UPDATE counter SET n = n + 1, chain = chain || %s WHERE id = %s RETURNING n", label, row)
    database.notify()
    return int(rows[0][0]) if rows else -1


def open_account(*, name: str) -> int:
    """The key is the counter's next."""
    rows = database.execute("INSERT INTO account (name, n) VALUES (%s, %s) RETURNING id", name, len(name))
    return int(rows[0][0])


def add_ticket(*, label: str) -> int:
    return int(database.execute("INSERT INTO ticket (v) VALUES (%s) RETURNING id", label)[0][0])


def add_account(*, key: int, name: str | None) -> None:
    database.execute("INSERT INTO account (id, name, n) VALUES (%s, %s, 0)", key, name)


def close_account(*, key: int) -> None:
    """Items may refer to it: the deferred reference dangles."""
    database.execute("DELETE FROM account WHERE id = %s", key)


def add_item(*, key: int, account: int) -> None:
    """The account may be missing: the deferred reference dangles."""
    database.execute("INSERT INTO item (id, account_id, v) VALUES (%s, %s, %s)", key, account, f"of {account}")


def move_item(*, key: int, account: int | None) -> None:
    database.execute("UPDATE item SET account_id = %s WHERE id = %s", account, key)


def rename(*, before: str, after: str) -> None:
    database.execute("UPDATE account SET name = %s WHERE name = %s", after, before)


def refuse(*, row: int) -> None:
    database.execute("UPDATE counter SET n = n - 100 WHERE id = %s", row)
    database.notify()
    raise Refusal("as always")


def pay(*, row: int) -> None:
    """Whether it fails depends on the rows of earlier calls."""
    if database.execute("SELECT 1 FROM counter WHERE id = %s AND n & 1", row):
        raise Refusal("the counter is odd")
    database.execute("UPDATE counter SET n = n + 1 WHERE id = %s", row)


def make_registry() -> Registry:
    registry = Registry()
    of_accounts = (open_account, add_account, close_account, add_item, move_item, rename)
    for function in (bump, pay, refuse, add_ticket, *of_accounts):
        registry.add(Command(function, name=function.__name__, raises=[Refusal]))
    return registry


REGISTRY: Final = make_registry()
# The commands that return an auto-increment key, and its table.
INSERT_INTO: Final = {"open_account": "account", "add_ticket": "ticket"}
