"""The settings of one host."""

import os

from django.conf import global_settings

from benchmarks.site.settings import *  # noqa: F403
from benchmarks.site.settings import DATABASES

INSTALLED_APPS = ["benchmarks.operations.shop"]
if DATABASES["default"]["ENGINE"].startswith("raftlog."):
    INSTALLED_APPS.append("raftlog")
if os.environ.get("SHOP_HAS_UPLOADS"):
    STORAGES = global_settings.STORAGES | {"default": {"BACKEND": "raftlog.files.ReplicatedStorage"}}
