"""RunSQL and RunPython: schema statements of a project's own, with triggers, functions, settings and comments.

For the differential test, `python -m tests.differential`.
"""

from typing import Final

from django.db.migrations.state import ModelState, ProjectState

from tests.differential.calls import given
from tests.differential.writer import Writer, has_mark, table_of

# Lists of statements that run together. {table} has a column `mark`; {n} is a new number.
BOTH: Final = (
    ("CREATE TABLE kept{n} AS SELECT mark, mark * 2 AS twice FROM {table}",),
    ("CREATE TABLE alone{n} (mark integer)", "INSERT INTO alone{n} VALUES (1), (2)", "DROP TABLE alone{n}"),
    ("CREATE TABLE alone{n} (mark integer)", "INSERT INTO alone{n} SELECT mark FROM {table}"),
    ("CREATE INDEX by{n} ON {table} (mark) WHERE mark > 10",),
    ("CREATE VIEW seen{n} AS SELECT mark FROM {table}", "DROP VIEW seen{n}"),
    ("UPDATE {table} SET mark = mark + 1 WHERE mark > 50",),
    ("CREATE TABLE chance{n} AS SELECT mark, random() AS any1 FROM {table}",),
    ("CREATE TABLE words{n} (word text DEFAULT 'a; b -- c', odd text DEFAULT '/*')",
     "INSERT INTO words{n} (word) VALUES ('x')"),
)  # fmt: skip
SQLITE: Final = (
    ("CREATE TRIGGER after{n} AFTER INSERT ON {table} BEGIN "
     "UPDATE {table} SET mark = mark + 10000 WHERE rowid = NEW.rowid AND mark < 10000; END",),
    ("CREATE TABLE audit{n} (id integer PRIMARY KEY, what text)",
     "CREATE TRIGGER audited{n} AFTER UPDATE ON {table} BEGIN "
     "INSERT INTO audit{n} (what) VALUES (OLD.mark || ' -> ' || NEW.mark); END"),
    ("CREATE TRIGGER refused{n} BEFORE DELETE ON {table} WHEN OLD.mark % 7 = 0 BEGIN "
     "SELECT RAISE(ABORT, 'a; multiple of 7'); END",),
    ("ALTER TABLE {table} ADD COLUMN raw{n} text DEFAULT 'it''s'",),
    ("CREATE TABLE keyless{n} (a, b)", "INSERT INTO keyless{n} SELECT mark, 1.0 * mark FROM {table}"),
    ("CREATE TABLE worded{n} (word text PRIMARY KEY, mark integer) WITHOUT ROWID",
     "INSERT OR REPLACE INTO worded{n} SELECT 'w' || (mark % 5), max(mark) FROM {table} GROUP BY 1"),
    ("CREATE VIRTUAL TABLE search{n} USING fts5(mark)",
     "CREATE TRIGGER search{n}i AFTER INSERT ON {table} BEGIN "
     # SQLite does not say which trigger runs first: after{n} may have changed the row already.
     "INSERT INTO search{n} (rowid, mark) SELECT rowid, mark FROM {table} WHERE rowid = NEW.rowid; END",
     "CREATE TRIGGER search{n}u AFTER UPDATE ON {table} BEGIN "
     "UPDATE search{n} SET rowid = NEW.rowid, mark = NEW.mark WHERE rowid = OLD.rowid; END",
     "CREATE TRIGGER search{n}d AFTER DELETE ON {table} BEGIN DELETE FROM search{n} WHERE rowid = OLD.rowid; END",
     "INSERT INTO search{n} (rowid, mark) SELECT rowid, mark FROM {table}"),
)  # fmt: skip
_FUNCTION: Final = "CREATE FUNCTION touch{n}() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body} END $$"
_ON: Final = "CREATE TRIGGER {name}{n} {when} ON {table} FOR EACH ROW EXECUTE FUNCTION touch{n}()"
POSTGRESQL: Final = (
    (_FUNCTION.replace("{body}", "NEW.mark := NEW.mark + 10000; RETURN NEW;"),
     _ON.replace("{name}", "before").replace("{when}", "BEFORE INSERT")),
    ("CREATE TABLE audit{n} (id serial PRIMARY KEY, what text, now1 timestamptz DEFAULT now())",
     _FUNCTION.replace("{body}", "INSERT INTO audit{n} (what) VALUES (TG_OP || NEW.mark); RETURN NULL;"),
     _ON.replace("{name}", "audited").replace("{when}", "AFTER INSERT OR UPDATE")),
    ("CREATE TABLE always{n} (id int GENERATED ALWAYS AS IDENTITY, what text)",
     _FUNCTION.replace("{body}", "INSERT INTO always{n} (what) VALUES (TG_OP); RETURN NULL;"),
     _ON.replace("{name}", "always").replace("{when}", "AFTER INSERT OR DELETE"),
     "ALTER TABLE {table} ENABLE ALWAYS TRIGGER always{n}"),
    ("ALTER TABLE {table} ADD COLUMN any{n} uuid DEFAULT gen_random_uuid()",),
    ("ALTER TABLE {table} ADD COLUMN now{n} timestamptz DEFAULT clock_timestamp()",),
    ("ALTER TABLE {table} ADD COLUMN raw{n} text", "ALTER TABLE {table} ALTER raw{n} TYPE float USING mark / 4.0"),
    ("CREATE TYPE mood{n} AS ENUM ('good', 'bad')", "CREATE TABLE moody{n} (id serial, mood mood{n} DEFAULT 'bad')",
     "INSERT INTO moody{n} (mood) VALUES ('good'), (DEFAULT)", "ALTER TYPE mood{n} RENAME VALUE 'good' TO 'fine'"),
    ("CREATE MATERIALIZED VIEW seen{n} AS SELECT mark, random() AS any1 FROM {table}",),
    ("CREATE SCHEMA other{n}", "SET LOCAL search_path = other{n}, public",
     "CREATE TABLE placed (id serial PRIMARY KEY, word text)", "INSERT INTO placed (word) VALUES ('a'), ('b')"),
    ("SET LOCAL check_function_bodies = off",
     "CREATE FUNCTION later{n}() RETURNS bigint LANGUAGE sql AS 'SELECT sum(mark) FROM not_yet{n}'"),
    ("SELECT set_config('app.tenant', 'seven', true)",
     "CREATE TABLE tenant{n} AS SELECT current_setting('app.tenant') AS name, mark FROM {table}"),
    ("SET LOCAL timezone = 'Asia/Tokyo'",
     "CREATE TABLE zoned{n} AS SELECT timestamp '2001-01-01 00:00'::timestamptz AS t"),
    ("DO $$ BEGIN CREATE TABLE done{n} (mark int); INSERT INTO done{n} SELECT mark FROM {table}; END $$",),
    ("COMMENT ON TABLE {table} IS 'it''s; a -- comment'",),
    ("CREATE RULE quiet{n} AS ON DELETE TO {table} WHERE OLD.mark = 7 DO INSTEAD NOTHING",),
    ("CREATE FUNCTION sum{n}() RETURNS bigint BEGIN ATOMIC SELECT sum(mark) FROM {table}; END", "DROP FUNCTION sum{n}"),
    ("CREATE TABLE ranged{n} (mark int) PARTITION BY RANGE (mark)",
     "CREATE TABLE ranged{n}a PARTITION OF ranged{n} DEFAULT", "INSERT INTO ranged{n} SELECT mark FROM {table}"),
    ("CREATE TABLE child{n} () INHERITS ({table})",),
    ("SELECT mark, random() AS any1 INTO chosen{n} FROM {table}",),
)  # fmt: skip


def run_sql(writer: Writer, state: ProjectState, model: ModelState) -> str:
    if not has_mark(model):
        return ""
    statements = writer.pick(BOTH + (POSTGRESQL if writer.is_postgresql else SQLITE))
    number = writer.new("")
    made = [text.replace("{table}", table_of(model)).replace("{n}", number) for text in statements]
    if writer.happens(0.3):
        made = [writer.commented([text]) for text in made]
        return f"migrations.RunSQL([{', '.join(map(repr, made))}], migrations.RunSQL.noop)"
    return f"migrations.RunSQL({writer.commented(made)!r}, migrations.RunSQL.noop)"


# {made}: keyword arguments that make a row.
PYTHON: Final = (
    "{model}.objects.using(db).create({made})",
    "{model}.objects.using(db).bulk_create([{model}({made}), {model}({made})])",
    "{model}.objects.using(db).update(mark=F('mark') + 1)",
    "[one.save() for one in {model}.objects.using(db).all()]",
    "{model}.objects.using(db).filter(mark__gt=500).delete()",
)


def run_python(writer: Writer, state: ProjectState, model: ModelState) -> str:
    """Models come from the state at this place, as in a data migration."""
    rendered = state.apps.get_model(model.app_label, model.name)
    text = writer.pick(PYTHON)
    while "{made}" in text:
        text = text.replace("{made}", given(writer, rendered, with_relations=False), 1)
    text = text.replace("{model}", "model")
    body = f"lambda db, model: {text}"
    inner = f"lambda apps, editor: ({body})(editor.connection.alias, apps.get_model('shop', {model.name!r}))"
    return f"migrations.RunPython({inner}, migrations.RunPython.noop)"
