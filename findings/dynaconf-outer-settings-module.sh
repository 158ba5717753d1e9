#!/usr/bin/env bash
# Dynaconf 3.3.5 with Django 5.2.20: a settings module that extends one which uses Dynaconf takes effect only in part.
#
# `from base import *` followed by overrides is the usual way to write production settings. DjangoDynaconf() replaces
# django.conf.settings while `base` is still being imported, so code that imports the settings later never sees the
# overrides. Code that imported them earlier keeps Django's own object, which does. One process then has two values for
# one setting, and nothing warns of it.
#
# Seen: "imported before: production" and "imported after: base" (Python 3.11).
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv tools
tools/bin/pip install --quiet --disable-pip-version-check dynaconf==3.3.5 django==5.2.20

cat > base.py <<'PYTHON'
SECRET_KEY = "unused"
EMAIL_HOST = "base"

import dynaconf

settings = dynaconf.DjangoDynaconf(__name__)
PYTHON
cat > production.py <<'PYTHON'
from base import *

EMAIL_HOST = "production"
PYTHON
DJANGO_SETTINGS_MODULE=production tools/bin/python - <<'PYTHON' | tee seen.txt
import django
from django.conf import settings as before

django.setup()
from django.conf import settings as after

print("imported before:", before.EMAIL_HOST)
print("imported after:", after.EMAIL_HOST)
PYTHON
[ "$(cat seen.txt)" = $'imported before: production\nimported after: base' ]
