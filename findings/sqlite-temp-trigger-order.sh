#!/usr/bin/env bash
# SQLite 3.55.0: the order in which TEMP triggers of a table fire depends on TEMP triggers of other tables.
#
# Ordinary triggers fire from the newest to the oldest, whatever else the schema has. TEMP triggers on the same table fire the
# other way round at first, and change places as the connection gets unrelated ones. So two replicas that apply one row with the
# same TEMP triggers can end with other contents. SQLite promises no order, but that of ordinary triggers is at least stable.
#
# Seen: "TRIGGER: dcba dcba dcba; TEMP TRIGGER: abcd abcd dcab" (apsw 3.55.0.0, Python 3.11).
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv tools
tools/bin/pip install --quiet --disable-pip-version-check apsw==3.55.0.0

cat > fire.py <<'PYTHON'
import apsw


def order(kind, unrelated):
    connection = apsw.Connection(":memory:")
    connection.execute("CREATE TABLE note (body); CREATE TABLE other (body); CREATE TABLE fired (name)")
    for number in range(unrelated):
        connection.execute(f"CREATE {kind} other{number} AFTER INSERT ON other BEGIN SELECT 1; END")
    for name in "abcd":
        connection.execute(f"CREATE {kind} {name} AFTER INSERT ON note BEGIN INSERT INTO fired VALUES ('{name}'); END")
    connection.execute("INSERT INTO note VALUES ('tea')")
    return "".join(name for (name,) in connection.execute("SELECT name FROM fired ORDER BY rowid"))


print("; ".join(f"{kind}: {' '.join(order(kind, n) for n in (0, 10, 40))}" for kind in ("TRIGGER", "TEMP TRIGGER")))
PYTHON
tools/bin/python fire.py | tee seen.txt
grep -qx "TRIGGER: dcba dcba dcba; TEMP TRIGGER: abcd abcd dcab" seen.txt
