from django.db import connection, transaction

from raftlog import command
from raftlog.conf import load_settings
from raftlog.contrib import sequences


class Declined(Exception):
    pass


def run(sql, *parameters):
    with connection.cursor() as cursor:
        cursor.execute(sql, parameters or None)
        return cursor.fetchall() if cursor.description else None


def leave_mark(name):
    with (load_settings().data_dir / name).open("a") as file:
        file.write("x")


@command(raises=[Declined])
def add(ctx, *, name: str, parent: int | None = None, declines: bool = False) -> int:
    [[key]] = run("INSERT INTO errand (name, parent, entry) VALUES (%s, %s, %s) RETURNING id", name, parent, ctx.index)
    ctx.on_leader(lambda: leave_mark(f"effect of {name}"))
    transaction.on_commit(lambda: leave_mark(f"hook of {name}"))
    if declines:
        raise Declined(name)
    return key


@command
def run_sql(ctx, *, sql: str) -> list | None:
    return run(sql)


@command
def number(ctx) -> int:
    return sequences.allocate(ctx, "invoice")
