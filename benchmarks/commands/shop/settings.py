"""The settings of one host. System.environment() provides the parts that differ."""

import json
import os

_GIVEN = json.loads(os.environ["STORE_SETTINGS"])

SECRET_KEY = "a key for this benchmark only, long enough to be one"
USE_TZ = True
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
INSTALLED_APPS = ["benchmarks.commands.shop"]
DATABASES = {"default": {**_GIVEN["database"], "CONN_MAX_AGE": None}}
if _GIVEN["raftlog"]:
    INSTALLED_APPS.append("raftlog")
    RAFTLOG = _GIVEN["raftlog"]
