#!/usr/bin/env bash
# SQLite 3.40.1: RETURNING gives a whole number of a REAL column as an integer, after INSERT and UPDATE.
#
# typeof() in the same clause says "real", and a SELECT of the row gives a float. SQLite 3.55.0 returns a float everywhere.
# A checksum of returned values therefore differs between releases, although the stored rows are identical.
#
# Seen: "3.40.1 insert 3 update 2 typeof real select 2.0" and "3.55.0 insert 3.0 update 2.0 typeof real select 2.0"
# (apsw 3.40.1.0 and 3.55.0.0, Python 3.11).
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv tools

cat > returning.py <<'PYTHON'
import apsw

database = apsw.Connection(":memory:")
database.execute("CREATE TABLE parcel (id INTEGER PRIMARY KEY, weight REAL)")
[(inserted,)] = database.execute("INSERT INTO parcel VALUES (1, 3.0) RETURNING weight")
[(updated, kind)] = database.execute("UPDATE parcel SET weight = 2.0 RETURNING weight, typeof(weight)")
[(selected,)] = database.execute("SELECT weight FROM parcel")
print(apsw.sqlitelibversion(), "insert", inserted, "update", updated, "typeof", kind, "select", selected)
PYTHON
for version in 3.40.1.0 3.55.0.0; do
    tools/bin/pip install --quiet --disable-pip-version-check "apsw==$version"
    tools/bin/python returning.py | tee -a seen.txt
done
grep -qx "3.40.1 insert 3 update 2 typeof real select 2.0" seen.txt
grep -qx "3.55.0 insert 3.0 update 2.0 typeof real select 2.0" seen.txt
