"""Encrypts what a call carries besides its rows, so that a copy of the log or a backup does not reveal it.

Rule: encrypted calls. An encrypted value is PREFIX, a random nonce, and the value under AES-256-GCM. The functions are
thread-safe.
"""

import hmac
import secrets
from contextlib import suppress
from functools import cache
from typing import Final

# A process that only uses the ORM never needs these.
lazy from cryptography.exceptions import InvalidTag
lazy from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from raftlog.conf import current_settings

PREFIX: Final = b"\xc1"  # the one byte with which no msgpack value begins
NONCE_BYTES: Final = 12
ENCRYPTED: Final = "<encrypted>"  # is shown in the place of such a value


class KeyMissing(Exception):
    """None of this process's secrets decrypts the value. The message completes a sentence about that value."""

    def __str__(self) -> str:
        return (
            "is encrypted under a secret that this process lacks. If you have rotated the cluster's secret, list the "
            "earlier one in RAFTLOG['RETIRED_SECRET_KEYS']"
        )


def is_encrypted(stored: bytes) -> bool:
    return stored.startswith(PREFIX)


def encrypt(encoded: bytes) -> bytes:
    """Encrypt a msgpack value under the cluster's first secret, unless it is encrypted already."""
    if is_encrypted(encoded):
        return encoded
    nonce = secrets.token_bytes(NONCE_BYTES)
    return PREFIX + nonce + _cipher(current_settings().secret_keys[0]).encrypt(nonce, encoded, None)


def decrypt(stored: bytes) -> bytes:
    """Return the msgpack value, whether it was stored encrypted or not. Raises KeyMissing."""
    if not is_encrypted(stored):
        return stored
    rest = stored.removeprefix(PREFIX)
    for secret in current_settings().backup_secrets:
        with suppress(InvalidTag):
            return _cipher(secret).decrypt(rest[:NONCE_BYTES], rest[NONCE_BYTES:], None)
    raise KeyMissing


def can_decrypt(stored: bytes) -> bool:
    try:
        decrypt(stored)
    except KeyMissing:
        return False
    return True


@cache
def _cipher(secret: bytes) -> AESGCM:
    return AESGCM(hmac.digest(secret, b"raftlog outcome", "sha256"))
