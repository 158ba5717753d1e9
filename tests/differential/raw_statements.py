"""Writes raw SQL as applications send it: with comments and parameters, several statements, settings, COPY.

For the differential test, `python -m tests.differential`.
"""

from typing import Final

from django.db import models

from tests.differential import fields
from tests.differential.writer import Writer

# {table} has a column `mark` that no other column of its rows needs; {n} is a number below 1,500.
BOTH: Final = (
    "UPDATE {table} SET mark = mark + 1 WHERE mark > {n}",
    "DELETE FROM {table} WHERE mark = {n}",
    "SELECT count(*), max(mark) FROM {table}",
    "WITH tops AS (SELECT max(mark) AS top FROM {table}) "
    "UPDATE {table} SET mark = mark + 1 WHERE mark = (SELECT top FROM tops)",
    "UPDATE {table} SET mark = mark + 2 WHERE mark > {n} RETURNING mark",
    "SELECT mark FROM {table} WHERE mark > {n} ORDER BY mark",
    "UPDATE {table} SET mark = (SELECT count(*) FROM {other}) WHERE mark = {n}",
    "SELECT 'DELETE; UPDATE -- x' AS word, '/*' AS odd FROM {table} LIMIT 1",
)  # fmt: skip
SQLITE: Final = (
    "UPDATE OR IGNORE {table} SET mark = mark + 1 WHERE mark < {n}",
    "SELECT typeof(mark) FROM {table} ORDER BY mark LIMIT 3",
)
POSTGRESQL: Final = (
    "UPDATE {table} SET mark = {table}.mark + 1 FROM {other} AS o WHERE {table}.mark = o.mark",
    "WITH gone AS (DELETE FROM {table} WHERE mark = {n} RETURNING mark) SELECT count(*) FROM gone",
    "DO $$ BEGIN UPDATE {table} SET mark = mark + 1 WHERE mark > {n}; END $$",
    "MERGE INTO {table} AS t USING (SELECT max(mark) AS top FROM {other}) AS o ON t.mark = o.top "
    "WHEN MATCHED THEN UPDATE SET mark = t.mark + 1",
    "SET app.tenant = 'x{n}'",
    "SELECT set_config('app.tenant', 'of {n}', false)",
    "SELECT current_setting('app.tenant', true)",
    "SET timezone = 'Asia/Tokyo'",
    "RESET timezone",
    "SET search_path = public, pg_catalog",
    "SELECT set_config('search_path', 'pg_catalog, public', true)",
    "RESET search_path",
    "TRUNCATE {table} CASCADE",
    "TRUNCATE {table} RESTART IDENTITY CASCADE",
)
# The share of texts with several statements.
SEVERAL: Final = 0.2


def with_mark(made: list[type[models.Model]]) -> list[type[models.Model]]:
    """The models whose own table has the column."""
    return [model for model in made if any(field.name == "mark" for field in model._meta.local_concrete_fields)]


def statement(writer: Writer, made: list[type[models.Model]]) -> str:
    table, other = (f'"{writer.pick(with_mark(made))._meta.db_table}"'.replace("%", "%%") for _ in range(2))
    choices = BOTH + (POSTGRESQL if writer.is_postgresql else SQLITE)
    texts = [writer.pick(choices)]
    if writer.is_postgresql and writer.happens(SEVERAL):
        texts.append(writer.pick(choices))
    texts = [text.replace("{table}", table).replace("{other}", other) for text in texts]
    return (
        f"note(run({writer.commented([text.replace('{n}', str(writer.rng.randrange(1500))) for text in texts])!r}, []))"
    )


def insert(writer: Writer, model: type[models.Model]) -> str:
    """Rows without keys, which the database gives; their other values are those of rows that there are."""
    meta = model._meta
    copied = [field.column for field in meta.local_concrete_fields if not (field.primary_key or field.generated)]
    unique = [field for field in meta.local_concrete_fields if field.unique and not field.primary_key]
    if unique or meta.parents or not any(column == "mark" for column in copied):
        return f"note({model.__name__}.objects.using(db).count())"
    table, columns = f'"{meta.db_table}"', ", ".join(f'"{column}"' for column in copied)
    order = ", ".join(f'"{field.column}"' for field in fields.in_order(model))
    values = columns.replace('"mark"', f"mark + {writer.mark()}")
    if writer.is_postgresql and writer.happens(0.3):
        return (
            f"lines = run('SELECT {columns} FROM {table} ORDER BY {order} LIMIT 3')\n"
            f"with connection.cursor() as cursor, cursor.copy('COPY {table} ({columns}) FROM STDIN') as copy:\n"
            f"    for line in lines:\n        copy.write_row(line)\nnote(len(lines))"
        )
    sql = f"INSERT INTO {table} ({columns}) SELECT {values} FROM {table} ORDER BY {order} LIMIT 3"
    return f"note(run({writer.commented([sql])!r}))"
