"""Reads and replaces the query planner's statistics, which ANALYZE stores in sqlite_stat1 (rule: upkeep)."""

import sqlite3

type TableStatistics = dict[
    str, list[tuple[str | None, str]]
]  # table -> its rows in sqlite_stat1, as (index, statistic)


def read_statistics(cursor: sqlite3.Cursor) -> TableStatistics:
    found: TableStatistics = {}
    if cursor.execute("SELECT 1 FROM main.sqlite_master WHERE name = 'sqlite_stat1'").fetchall():
        for table, index, stat in cursor.execute("SELECT tbl, idx, stat FROM main.sqlite_stat1 ORDER BY 1, 2"):
            found.setdefault(table, []).append((index, stat))
    return found


def write_statistics(cursor: sqlite3.Cursor, changed: TableStatistics) -> None:
    """Replace the statistics of some tables.

    Open connections read the statistics again only after a change of the schema, so sqlite_stat1 is recreated. Only
    some builds of SQLite use sqlite_stat4, which would give the hosts different plans, so that is dropped.
    """
    tables = read_statistics(cursor) | changed
    cursor.execute("DROP TABLE IF EXISTS main.sqlite_stat1")
    cursor.execute("DROP TABLE IF EXISTS main.sqlite_stat4")
    cursor.execute("ANALYZE main.sqlite_master")  # creates sqlite_stat1
    rows = [(table, *row) for table in sorted(tables) for row in tables[table]]
    cursor.executemany("INSERT INTO main.sqlite_stat1 VALUES (?, ?, ?)", rows)
    cursor.execute("ANALYZE main.sqlite_master")  # loads it into this connection
