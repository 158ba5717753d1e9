"""An application process that reads the table `gated` in every public way.

Each line of standard input is a Python expression, and each response is a line of JSON.
"""

import json
import sqlite3
import sys
from contextlib import closing

import django
from asgiref.sync import async_to_sync
from django.db import connection, models, transaction
from django.db.backends.signals import connection_created

django.setup()


class Gated(models.Model):
    name = models.TextField(primary_key=True)

    class Meta:
        app_label, db_table = "gate", "gated"

    def __str__(self):
        return self.name


NAMES = "SELECT name FROM gated"


def run(sql, cursor=None):
    with closing(cursor or connection.cursor()) as opened:
        opened.execute(sql)
        return opened.fetchall()


def inside_open_result(rows):
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT id FROM ungated LIMIT {rows}")
        cursor.fetchone()
        return run(NAMES)


def in_receiver():
    found = []
    connection.close()
    connection_created.connect(receiver := lambda **_: found.extend(run(NAMES)))
    connection.ensure_connection()
    connection_created.disconnect(receiver)
    return found


def without_autocommit():
    transaction.set_autocommit(False)
    try:
        return run(NAMES)
    finally:
        transaction.rollback()
        transaction.set_autocommit(True)


async def asynchronously():
    return [row async for row in Gated.objects.aiterator()]


def backup():
    with closing(sqlite3.connect(":memory:")) as copy:
        connection.connection.backup(copy)
        return copy.execute(NAMES).fetchall()


def blobs():
    rowid = 0
    while True:
        try:
            with connection.connection.blobopen("gated", "name", rowid := rowid + 1, readonly=True) as blob:
                yield blob.read()
        except sqlite3.OperationalError:
            return


def copy_out(sql):
    with connection.cursor() as cursor, cursor.copy(sql) as copy:
        return list(copy.rows())


def call_procedure():
    with connection.cursor() as cursor:
        cursor.callproc("query_to_xml", [NAMES, True, True, ""])
        return cursor.fetchall()


def execute_many():
    with connection.connection.cursor() as cursor:
        cursor.executemany(f"{NAMES} WHERE %s", [[True]], returning=True)
        return cursor.fetchall()


WAYS = {
    "all()": lambda: list(Gated.objects.all()),
    "iterator()": lambda: list(Gated.objects.iterator()),
    "aiterator()": async_to_sync(asynchronously),
    "raw()": lambda: list(Gated.objects.raw(NAMES)),
    "in_bulk()": lambda: Gated.objects.in_bulk(),
    "atomic()": transaction.atomic(lambda: run(NAMES)),
    "select_for_update()": transaction.atomic(lambda: list(Gated.objects.select_for_update())),
    "set_autocommit(False)": without_autocommit,
    "cursor": lambda: run(NAMES),
    "the driver's cursor": lambda: run(NAMES, connection.connection.cursor()),
    "the driver's execute()": lambda: connection.connection.execute(NAMES).fetchall(),
    "inside a short result": lambda: inside_open_result(5),
    "inside a long result": lambda: inside_open_result(5_000),
    "connection_created": in_receiver,
} | {
    "sqlite": {
        "backup()": backup,
        "serialize()": lambda: connection.connection.serialize().replace(b"\0", b""),
        "blobopen()": lambda: list(blobs()),
        "iterdump()": lambda: [line for line in connection.connection.iterdump() if "gated" in line],
    },
    "postgresql": {
        "set_config()": lambda: run("SELECT set_config('app.name', name, false) FROM gated"),
        "stream()": lambda: list(connection.connection.cursor().stream(NAMES)),
        "a named cursor": lambda: run(NAMES, connection.connection.cursor("named", withhold=True)),
        "COPY of a table": lambda: copy_out("COPY gated TO STDOUT"),
        "COPY of a query": lambda: copy_out(f"COPY ({NAMES}) TO STDOUT"),
        "callproc()": call_procedure,
        "executemany()": execute_many,
        "several statements": lambda: run(f"{NAMES}; SELECT 1"),
    },
}[connection.vendor]


def read(way, name):
    print(json.dumps("reading"), flush=True)
    return name in repr(WAYS[way]())


def has_lease():
    """Read until this host holds a lease, with which a query of unchanged tables asks nobody."""
    from raftlog.client.node_log import log_for

    run("SELECT 1 FROM ungated LIMIT 1")
    return log_for("default").read_lease() is not None


if __name__ == "__main__":
    for line in sys.stdin:
        try:
            answer = eval(line)
        except Exception as error:  # noqa: BLE001
            answer = repr(error)
        print(json.dumps(answer), flush=True)
