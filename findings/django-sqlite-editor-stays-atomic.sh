#!/usr/bin/env bash
# Django 5.2.20: if the SQLite schema editor finds a dangling foreign key as it exits, its transaction stays open.
#
# The editor checks the constraints before it leaves its atomic block, and not in a try statement. After the error, the connection
# is still inside that block, with foreign keys switched off. A program that catches the error and goes on, as one that migrates
# several databases may do, sees its later writes succeed. They are lost when it closes the connection.
#
# Seen: "in_atomic_block: True; foreign_keys: 0; rows before close: 1; rows after close: 0" (Python 3.11, SQLite 3.40).
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv tools
tools/bin/pip install --quiet --disable-pip-version-check django==5.2.20

tools/bin/python - <<'PYTHON' | tee seen.txt
from django.conf import settings
from django.db import IntegrityError, connection

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}})


def run(sql):
    return connection.cursor().execute(sql).fetchall()


run("CREATE TABLE shelf (id integer PRIMARY KEY)")
run("CREATE TABLE book (id integer PRIMARY KEY, shelf_id integer REFERENCES shelf (id))")
try:
    with connection.schema_editor() as editor:
        editor.execute("INSERT INTO book VALUES (1, 7)")
except IntegrityError:
    pass
state = f"in_atomic_block: {connection.in_atomic_block}; foreign_keys: {run('PRAGMA foreign_keys')[0][0]}"
run("INSERT INTO shelf VALUES (1)")
before = run("SELECT count(*) FROM shelf")[0][0]
connection.close()
connection.connect()
print(f"{state}; rows before close: {before}; rows after close: {run('SELECT count(*) FROM shelf')[0][0]}")
PYTHON
grep -qx "in_atomic_block: True; foreign_keys: 0; rows before close: 1; rows after close: 0" seen.txt
