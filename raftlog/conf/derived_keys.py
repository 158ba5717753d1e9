"""Derives the keys that authenticate members from Django's SECRET_KEY."""

import hmac
from collections.abc import Sequence

from django.conf import settings as django_settings
from django.utils.encoding import force_bytes

from raftlog.conf.problems import SettingsProblem

MIN_SECRET_BYTES = 16
GENERATE_SECRET = "python -c 'import secrets; print(secrets.token_urlsafe(40))'"


def django_secrets() -> dict[str, str | bytes]:
    """Return SECRET_KEY and its fallbacks, by their names."""
    fallbacks = {f"SECRET_KEY_FALLBACKS[{n}]": key for n, key in enumerate(django_settings.SECRET_KEY_FALLBACKS)}
    return {"SECRET_KEY": django_settings.SECRET_KEY, **fallbacks}


def short_django_secrets() -> list[SettingsProblem]:
    """Return a problem for each of Django's keys that is too short to derive a key from."""
    fault = f"has fewer than {MIN_SECRET_BYTES} bytes. Anyone who guesses it"
    return [weak_key(name, fault) for name, key in django_secrets().items() if len(force_bytes(key)) < MIN_SECRET_BYTES]


def weak_key(name: str, fault: str) -> SettingsProblem:
    message = f"{name} {fault} can read and write the whole database through the node's port."
    hint = f"Replace it, or set RAFTLOG['SECRET_KEYS']. Generate a key with {GENERATE_SECRET}."
    return SettingsProblem("E008", "SECRET_KEYS", message, hint)


def derived_secret_keys(cluster: str) -> list[bytes]:
    """Derive keys for this purpose and cluster from SECRET_KEY and its fallbacks, without revealing them."""
    return derive_keys([django_settings.SECRET_KEY, *django_settings.SECRET_KEY_FALLBACKS], cluster)


def derive_keys(sources: Sequence[str | bytes], cluster: str) -> list[bytes]:
    purpose = b"raftlog.secret_keys\0" + cluster.encode()
    return [hmac.digest(key.encode() if isinstance(key, str) else key, purpose, "sha256") for key in sources]
