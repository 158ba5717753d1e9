#!/usr/bin/env bash
# pytest-django 4.14.0: under xdist, a subclass of Django's SQLite backend does not get an in-memory test database.
#
# Django uses memory for every SQLite backend whose TEST["NAME"] is unset, and so does pytest-django without xdist. With -n, it
# compares ENGINE with the string "django.db.backends.sqlite3", and names the test database of any other "test_" + NAME + "_gw0".
# With the absolute NAME that startproject writes, that is a path in a directory that does not exist.
#
# Seen: "without -n: 1 passed; with -n: unable to open database file" (Django 5.2.20, pytest-xdist 3.9.0, Python 3.11).
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv tools
tools/bin/pip install --quiet --disable-pip-version-check django==5.2.20 pytest==9.2.0 pytest-django==4.14.0 pytest-xdist==3.9.0

mkdir backend
echo 'from django.db.backends.sqlite3.base import DatabaseWrapper' > backend/base.py
echo "DATABASES = {'default': {'ENGINE': 'backend', 'NAME': '$folder/db.sqlite3'}}" > settings.py
cat > test_memory.py <<'PYTHON'
from django.db import connection


def test_memory(db):
    assert connection.is_in_memory_db()
PYTHON
result() { tools/bin/python -m pytest -q --ds=settings test_memory.py "$@" > output.txt || true; grep -m1 -oE '1 passed|unable to open database file' output.txt; }
echo "without -n: $(result); with -n: $(result -n1)" | tee seen.txt
grep -qx "without -n: 1 passed; with -n: unable to open database file" seen.txt
