"""The cost of a full-text index (FTS5): a save() with and without one, and a search beside Django's own backend."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from benchmarks.cases import Gathered, Row, Run, case
from benchmarks.transactions import Plan, Sides, both_sides

PLAIN: Final = "raftlog, no index"
STOCK: Final = "stock SQLite"
SAVE: Final = Plan("save()", "save", writers=1)
SEARCH: Final = Plan("search", "search", writers=1)
FILL: Final = """
WITH RECURSIVE counted (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM counted WHERE n < 10000)
INSERT INTO {items} (name, number) SELECT 'green tea ' || (n % 1000), n FROM counted;
"""
MAKE_INDEX: Final = """
CREATE VIRTUAL TABLE words USING fts5(name, content={items}, content_rowid=id);
INSERT INTO words (words) VALUES ('rebuild');
CREATE TRIGGER added AFTER INSERT ON {items} BEGIN INSERT INTO words (rowid, name) VALUES (new.id, new.name); END;
CREATE TRIGGER saved AFTER UPDATE ON {items} BEGIN
    INSERT INTO words (words, rowid, name) VALUES ('delete', old.id, old.name);
    INSERT INTO words (rowid, name) VALUES (new.id, new.name);
END;
"""
DROP_INDEX: Final = "DROP TRIGGER added; DROP TRIGGER saved; DROP TABLE words;"
RUN_SCRIPT: Final = """
from django.db import connection
from benchmarks.site.models import Item
connection.cursor().executescript({!r}.format(items=Item._meta.db_table))
"""


@case("search", "save() with a full-text index and without; a search", seconds=70, quick_seconds=15, in_quick=False)
def search(run: Run) -> Iterator[Row]:
    gathered = Gathered("search")
    with both_sides(run.directory) as sides:
        on_both(sides, FILL)
        for repeat in range(run.repeats):
            run.note(f"repeat {repeat + 1}")
            windows = [(PLAIN, "", sides.run(SAVE, run.seconds))]
            on_both(sides, MAKE_INDEX)
            windows.append(("raftlog", PLAIN, sides.run(SAVE, run.seconds)))
            windows.append((STOCK, "", sides.run_stock(SEARCH, run.seconds)))
            windows.append(("raftlog", STOCK, sides.run(SEARCH, run.seconds)))
            on_both(sides, DROP_INDEX)
            for system, beside, window in windows:
                name = window.plan.name
                gathered.add(f"{name}: median", system, {}, "ms", window.measured.ms(0.5), beside=beside)
                gathered.add(f"{name}: CPU of all processes", system, {}, "CPU ms", window.cpu_ms, beside=beside)
    yield from gathered.rows()


def on_both(sides: Sides, script: str) -> None:
    for application in (sides.leader, sides.stock):
        application.manage("shell", "--command", RUN_SCRIPT.format(script))
