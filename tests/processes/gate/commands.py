from django.db import connection

from raftlog import command


@command
def add_row(*, name: str) -> None:
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO gated (name) VALUES (%s)", [name])
