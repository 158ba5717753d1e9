#!/usr/bin/env bash
# django-sequences 3.1: on SQLite, get_next_value(using="other") takes the number from the default database.
#
# It opens a transaction on the alias that it was given, but its queryset has no using(), so the router chooses the database. The number
# is committed there at once, and a rollback on the given alias leaves a gap. get_last_value() does obey `using`, and finds no sequence.
# By the source, only the fast paths for PostgreSQL and MySQL write to the given alias.
#
# Seen: "numbers: 1 2; last in other: None; last in default: 2" (Python 3.11, Django 5.2.20).
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv tools
tools/bin/pip install --quiet --disable-pip-version-check django==5.2.20 django-sequences==3.1

tools/bin/python - <<'PYTHON' | tee seen.txt
import django
from django.conf import settings
from django.core.management import call_command
from django.db import transaction
from sequences import get_last_value, get_next_value

databases = {alias: {"ENGINE": "django.db.backends.sqlite3", "NAME": alias} for alias in ("default", "other")}
settings.configure(DATABASES=databases, INSTALLED_APPS=["sequences"])
django.setup()
for alias in databases:
    call_command("migrate", database=alias, verbosity=0)

with transaction.atomic(using="other"):
    first = get_next_value(using="other")
    transaction.set_rollback(True, using="other")
with transaction.atomic(using="other"):
    second = get_next_value(using="other")
print(f"numbers: {first} {second}; last in other: {get_last_value(using='other')}; last in default: {get_last_value()}")
PYTHON
grep -qx "numbers: 1 2; last in other: None; last in default: 2" seen.txt
