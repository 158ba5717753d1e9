"""A database with the tables of the ORM workload, for the tests of its checks."""

import sqlite3
from pathlib import Path

from tests.torture.orm_rows import ACCOUNTS, BALANCE, JOINT_BALANCE

TABLES = """
    CREATE TABLE torture_marker (id integer PRIMARY KEY, reference text);
    CREATE TABLE torture_account (id integer PRIMARY KEY, reference text DEFAULT '', balance integer);
    CREATE TABLE torture_joint (id integer PRIMARY KEY, reference text DEFAULT '', balance integer, pair integer);
    CREATE TABLE torture_booking (id integer PRIMARY KEY, slot text, reference text);
    CREATE TABLE torture_username (id integer PRIMARY KEY, name text, reference text);
    CREATE TABLE torture_job (id integer PRIMARY KEY, reference text);
    CREATE TABLE torture_hit (id integer PRIMARY KEY, count integer);
    INSERT INTO torture_hit VALUES (1, 0);
"""


def make_database(path: Path, *statements: str) -> Path:
    with sqlite3.connect(path) as connection:
        connection.executescript(TABLES)
        for number in range(1, ACCOUNTS + 1):
            connection.execute("INSERT INTO torture_account (id, balance) VALUES (?, ?)", [number, BALANCE])
        for number in (2, 3):
            connection.execute(
                "INSERT INTO torture_joint (id, balance, pair) VALUES (?, ?, 1)", [number, JOINT_BALANCE]
            )
        for statement in statements:
            connection.execute(statement)
    connection.close()
    return path
