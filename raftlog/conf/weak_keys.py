"""Finds keys that must not guard a node's port, for the subcommands that start a node or prepare a host for one.

This is not a system check, because a project's tests run those with DEBUG off and with the key of `startproject`.
"""

from typing import Final

from django.conf import settings as django_settings
from django.core.exceptions import ImproperlyConfigured
from django.utils.encoding import force_bytes

from raftlog.conf import Settings, SettingsProblem
from raftlog.conf.derived_keys import derived_secret_keys, django_secrets, short_django_secrets, weak_key

_STARTER_PREFIX: Final = b"django-insecure-"


def check_keys(settings: Settings) -> list[SettingsProblem]:
    """Return the problems of a single host's keys, which are only warnings.

    Raises ImproperlyConfigured instead if the host has peers, as load_settings() does for a short key.
    """
    secrets: dict[str, str | bytes]
    if settings.secret_keys == derived_secret_keys(settings.cluster):
        problems, secrets = short_django_secrets(), django_secrets()
    else:
        problems, secrets = [], {f"RAFTLOG['SECRET_KEYS'][{n}]": key for n, key in enumerate(settings.secret_keys)}
    if not django_settings.DEBUG:
        fault = "was written by `startproject`, so it is probably in version control. Anyone who has it"
        problems += [
            weak_key(name, fault) for name, key in secrets.items() if force_bytes(key).startswith(_STARTER_PREFIX)
        ]
    if problems and settings.members.keys() - {settings.node_id}:
        raise ImproperlyConfigured("\n".join(map(str, problems)))
    return problems
