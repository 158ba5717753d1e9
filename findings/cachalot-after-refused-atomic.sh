#!/usr/bin/env bash
# django-cachalot 2.9.1: after atomic() has raised on entry, that thread's writes no longer invalidate what other threads have cached.
#
# cachalot opens a private cache for a block before Django enters it, and closes that cache only when Django leaves the block. If the entry raises, as a
# nested durable block does, one private cache stays open. All later invalidations of the thread go there, and other threads keep reading old rows.
#
# Seen: "before the error: 1 of 1 rows; after it: 1 of 2 rows" (Python 3.11, Django 5.2.20).
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
python3 -m venv tools
tools/bin/pip install --quiet --disable-pip-version-check django==5.2.20 django-cachalot==2.9.1

tools/bin/python - <<'PYTHON' | tee seen.txt
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import django
from django.conf import settings
from django.core.management import call_command
from django.db import transaction

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}},
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "cachalot"],
)
django.setup()
call_command("migrate", verbosity=0)
from django.contrib.auth.models import Group

def add_and_count(name):
    Group.objects.create(name=name)
    with ThreadPoolExecutor(1) as reader:
        return f"{reader.submit(Group.objects.count).result()} of {len(Group.objects.raw('SELECT id FROM auth_group'))} rows"

before = add_and_count("first")
with suppress(RuntimeError), transaction.atomic(), transaction.atomic(durable=True):
    pass
print(f"before the error: {before}; after it: {add_and_count('second')}")
PYTHON
grep -qxF "before the error: 1 of 1 rows; after it: 1 of 2 rows" seen.txt
