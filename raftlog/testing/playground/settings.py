"""The Django settings of a playground's processes: the project's, with the playground's cluster in place of its own."""

import json
import os
from importlib import import_module
from typing import Any, Final

from django.conf import global_settings

from raftlog.conf import environment
from raftlog.testing.playground.plan import VARIABLE, Plan

_OWN_VARIABLES: Final = ("DJANGO_SETTINGS_MODULE", "RAFTLOG_NODE_ID")


def _adapt(plan: Plan) -> dict[str, Any]:
    options, own_file = json.loads(os.environ["RAFTLOG_OPTIONS"]), os.environ["RAFTLOG_SQLITE_FILE"]
    own_variables = {name: os.environ[name] for name in _OWN_VARIABLES}
    module = import_module(plan.settings_module)
    os.environ.update(own_variables)  # the project may have assigned them, and a child would use the real database
    found = {key: getattr(module, key) for key in dir(module) if key.isupper()}
    environment.ignore_all()  # the shell may have production's variables, and any module may load them from a file
    databases = dict(found["DATABASES"])
    for alias, shared_file in plan.databases.items():
        databases[alias] = databases[alias] | {"NAME": shared_file or own_file}
    adapted = found | {"RAFTLOG": options, "DATABASES": databases}
    return adapted | _local_services(found, plan, options.get("BACKUP_STORAGE")) | _plain_http(found)


def _local_services(found: dict[str, Any], plan: Plan, backup_alias: str | None) -> dict[str, Any]:
    storages = dict(found.get("STORAGES", global_settings.STORAGES))
    storages["staticfiles"] = global_settings.STORAGES["staticfiles"]
    if backup_alias:
        location = {"location": f"{plan.directory}/backups"}
        storages[backup_alias] = {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": location}
    layer = {"BACKEND": "channels.layers.InMemoryChannelLayer"}
    local: dict[str, Any] = {
        "STORAGES": storages,
        "CHANNEL_LAYERS": dict.fromkeys(found.get("CHANNEL_LAYERS", ()), layer),
    }
    console = "django.core.mail.backends.console.EmailBackend"
    if "MAILERS" in found:
        return local | {"MAILERS": {alias: {"BACKEND": console} for alias in found["MAILERS"]}}
    return local | {"EMAIL_BACKEND": console}


def _plain_http(found: dict[str, Any]) -> dict[str, Any]:
    """Return the settings that let the nodes serve the site over plain HTTP on this machine.

    Cookies keep their names, and a browser sends them to every port, so one login serves all nodes.
    """
    plain = {
        "DEBUG": True,  # `raft run` then serves the static files
        "ALLOWED_HOSTS": [*found.get("ALLOWED_HOSTS", ()), "127.0.0.1", ".localhost"],
        **dict.fromkeys(("SECURE_SSL_REDIRECT", "SESSION_COOKIE_SECURE", "CSRF_COOKIE_SECURE"), False),
        **dict.fromkeys(("SESSION_COOKIE_DOMAIN", "CSRF_COOKIE_DOMAIN", "FORCE_SCRIPT_NAME")),
    }
    return plain | {"STATIC_URL": "/static/"} if "//" in (found.get("STATIC_URL") or "") else plain


if VARIABLE in os.environ:  # tools may import this module to inspect it
    globals().update(_adapt(Plan.of_this_process()))
