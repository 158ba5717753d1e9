"""Writes steps for SQLite that combine triggers, REPLACE and foreign keys that cascade to their own table.

For the differential test, `python -m tests.differential`. All values come from a few, so that most writes meet a row.
"""

import re
from collections.abc import Iterator
from random import Random
from typing import Final

from tests.differential.sides import HOSTS
from tests.differential.steps import Step

WRITES: Final = 40
VALUES: Final = (-1, 1, 2, 3, 4)
CLAUSES: Final = ("", "", "", " ON CONFLICT REPLACE")
ACTIONS: Final = ("CASCADE", "CASCADE", "SET NULL")

# {clause} and {action} are chosen anew in each place, and so is {v}, one of VALUES.
TABLES: Final = (
    "CREATE TABLE badge (id integer PRIMARY KEY{clause}, code integer UNIQUE{clause}, replacement integer)",
    "CREATE TABLE tally (id integer PRIMARY KEY{clause}, total integer)",
    "CREATE TABLE tree (id integer PRIMARY KEY, code integer UNIQUE, total integer, "
    "parent integer REFERENCES tree (id) ON UPDATE {action} ON DELETE {action}, "
    "twin integer REFERENCES tree (code) ON UPDATE {action} ON DELETE {action})",
    "CREATE VIEW badges AS SELECT * FROM badge",
    "CREATE TRIGGER through_view INSTEAD OF INSERT ON badges BEGIN "
    "INSERT INTO badge VALUES (NEW.id, NEW.code, NEW.replacement); END",
    "INSERT INTO tree VALUES (1, 1, 0, 1, 1), (2, 2, 0, 1, 2), (3, 3, 0, 3, 1)",
)
TRIGGERS: Final = (
    "BEFORE INSERT ON badge BEGIN DELETE FROM badge WHERE code = NEW.code",
    "BEFORE INSERT ON badge BEGIN UPDATE badge SET replacement = replacement + 1",
    "AFTER INSERT ON badge BEGIN REPLACE INTO tally VALUES (NEW.code, NEW.id)",
    "AFTER INSERT ON badge BEGIN INSERT INTO tally VALUES (NEW.id, NEW.code)",
    "AFTER UPDATE ON badge BEGIN UPDATE badge SET replacement = replacement + 1 WHERE id = NEW.id",
    "AFTER UPDATE OF code ON badge BEGIN INSERT OR REPLACE INTO tally VALUES (OLD.code, NEW.code)",
    "AFTER DELETE ON badge BEGIN UPDATE tally SET total = total + 1",
    "AFTER INSERT ON tally BEGIN UPDATE badge SET replacement = replace(replacement, 1, 2)",
    "AFTER DELETE ON tally BEGIN DELETE FROM badge WHERE id = OLD.id",
    "AFTER UPDATE OF parent ON tree BEGIN UPDATE tree SET total = total + 1 WHERE id = NEW.parent",
    "AFTER UPDATE OF twin ON tree BEGIN REPLACE INTO tally VALUES (NEW.id, NEW.twin)",
    "AFTER DELETE ON tree BEGIN UPDATE tally SET total = total - 1",
)
STATEMENTS: Final = (
    "INSERT INTO badge VALUES ({v}, {v}, {v})",
    "INSERT OR IGNORE INTO badge VALUES ({v}, {v}, {v})",
    "INSERT INTO badge VALUES ({v}, {v}, {v}) ON CONFLICT (code) DO UPDATE SET replacement = excluded.replacement",
    "REPLACE INTO badge VALUES ({v}, {v}, {v}), ({v}, {v}, {v})",
    "INSERT OR REPLACE INTO badges VALUES ({v}, {v}, {v})",
    "UPDATE badge SET code = {v} WHERE id = {v}",
    "UPDATE OR REPLACE badge SET code = {v} WHERE id = {v}",
    "DELETE FROM badge WHERE id = {v}",
    "REPLACE INTO tally VALUES ({v}, {v})",
    "INSERT INTO tree SELECT column1, column1, 0, column1, column1 FROM (VALUES ({v}))",
    "REPLACE INTO tree VALUES ({v}, {v}, 0, NULL, NULL)",
    "UPDATE tree SET id = {v} WHERE id = {v}",
    "UPDATE tree SET code = {v}, total = {v} WHERE id = {v}",
    "UPDATE tree SET id = id + 10, code = code + 10 WHERE id < 10",
    "UPDATE tree SET id = id - 10, code = code - 10 WHERE id > 5",
    "UPDATE OR REPLACE tree SET code = {v} WHERE id = {v}",
    "UPDATE tree SET parent = id, twin = code WHERE id = {v}",
    "DELETE FROM tree WHERE id = {v}",
)
# The comparison of the databases leaves out keys, which these tables have from the statements.
READ: Final = "note([run(f'SELECT * FROM {table} ORDER BY id') for table in ('badge', 'tally', 'tree')])"


def steps(rng: Random) -> Iterator[Step]:
    triggers = rng.sample(TRIGGERS, rng.randrange(5))
    for sql in (*TABLES, *(f"CREATE TRIGGER own{number} {text}; END" for number, text in enumerate(triggers))):
        yield _code(rng, sql)
    for _ in range(WRITES):
        writes = tuple(_code(rng, sql) for sql in rng.choices(STATEMENTS, k=rng.choice((1, 1, 2, 3))))
        block = writes[0] if len(writes) == 1 else Step("atomic", children=writes)
        yield Step("refusable", children=(block, Step("code", READ)), host=rng.randrange(HOSTS))


def _code(rng: Random, template: str) -> Step:
    choices = {"{clause}": CLAUSES, "{action}": ACTIONS, "{v}": VALUES}
    sql = re.sub(r"\{\w+\}", lambda match: str(rng.choice(choices[match[0]])), template)
    return Step("code", f"note(run({sql!r}))")
