#!/usr/bin/env bash
# django-cacheops 7.2: with automatic caching for "*.*", Django's commands for migrations fail from their second run on.
#
# cacheops skips the historical models of migrations, but not the model with which Django records them. That model is in no installed app, so its
# cached rows cannot be unpickled, and the command raises LookupError until they expire. The profile "migrations.*": None avoids it.
#
# Needs redis-server on the PATH.
# Seen: "first: ok; second: LookupError: No installed app with label 'migrations'." (Python 3.11, Django 5.2.20).
set -euo pipefail
folder=$(mktemp -d)
cd "$folder"
redis-server --port 0 --unixsocket "$folder/redis" --save "" >/dev/null &
trap 'kill $!; rm -rf "$folder"' EXIT
python3 -m venv tools
tools/bin/pip install --quiet --disable-pip-version-check django==5.2.20 django-cacheops==7.2 redis==5.2.1 funcy==2.0

tools/bin/python - <<'PYTHON' | tee seen.txt
import io, os
import django
from django.conf import settings
from django.core.management import call_command

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}},
    INSTALLED_APPS=["django.contrib.contenttypes", "cacheops"],
    CACHEOPS={"*.*": {"ops": "all", "timeout": 60}},
    CACHEOPS_REDIS=f"unix://{os.getcwd()}/redis",
)
django.setup()

def run(command):
    try:
        call_command(command, stdout=io.StringIO())
    except LookupError as error:
        return f"LookupError: {error}"
    return "ok"

print(f"first: {run('migrate')}; second: {run('migrate')}")
PYTHON
grep -qxF "first: ok; second: LookupError: No installed app with label 'migrations'." seen.txt
