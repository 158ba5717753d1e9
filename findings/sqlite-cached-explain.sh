#!/usr/bin/env bash
# SQLite 3.40.1: an EXPLAIN from the driver's statement cache describes a schema that another connection has since changed.
#
# It still lacks the new trigger after a SELECT has made the connection reload the schema. The same text with one more
# space is prepared again, and has it. Python's sqlite3 module meets it too. SQLite 3.55.0 notices the change.
#
# Seen: "3.40.1 before False, cached False, with a space True" and "3.55.0 before False, cached True, with a space True"
# (apsw 3.40.1.0 and 3.55.0.0, Python 3.11).
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv tools

cat > explain.py <<'PYTHON'
import apsw

one, other = apsw.Connection("shared"), apsw.Connection("shared")
one.execute("CREATE TABLE parcel (id INTEGER PRIMARY KEY, weight REAL)")


def runs_trigger(space=""):
    return "Program" in [row[1] for row in one.execute(f"EXPLAIN {space}UPDATE parcel SET weight = 1")]


before = runs_trigger()
other.execute("CREATE TRIGGER weighed AFTER UPDATE ON parcel BEGIN SELECT 1; END")
one.execute("SELECT * FROM parcel").fetchall()
print(apsw.sqlitelibversion(), f"before {before}, cached {runs_trigger()}, with a space {runs_trigger(' ')}")
PYTHON
for version in 3.40.1.0 3.55.0.0; do
    tools/bin/pip install --quiet --disable-pip-version-check "apsw==$version"
    rm -f shared
    tools/bin/python explain.py | tee -a seen.txt
done
grep -qx "3.40.1 before False, cached False, with a space True" seen.txt
grep -qx "3.55.0 before False, cached True, with a space True" seen.txt
