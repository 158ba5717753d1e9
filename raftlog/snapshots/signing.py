"""Signatures of backups and archived entries, made with the cluster's secret and checked before a restore.

Without them anybody with write access to the bucket or disk of the backups could change the restored database. They
could add an administrator, or, with PostgreSQL, let SQL run. A signature hides nothing: read access shows all rows.
The functions have no state, so any thread may call them.
"""

from __future__ import annotations

import hmac
from collections.abc import Sequence
from hashlib import blake2b
from typing import Final

from raftlog.exceptions import RaftlogError

SIGNATURE_BYTES: Final = 32


class WrongSignature(RaftlogError):
    """A backup or archived entries are not signed with a secret of this cluster."""

    def __init__(self, name: object) -> None:
        super().__init__(
            f"{name} is not signed with a secret of this cluster. Somebody else made or changed it, or the secret was "
            "changed. If it was, add the old one to SECRET_KEYS (or to SECRET_KEY_FALLBACKS) and try again. "
            "`raft restore --unsigned` accepts the file. Use it only if nobody else could write the file"
        )


def signing_keys(secret_keys: Sequence[bytes]) -> list[bytes]:
    """Keys for signatures only. The first one signs, all of them verify."""
    return [hmac.digest(secret, b"raftlog.backups", "sha256") for secret in secret_keys]


def signature(key: bytes, data: bytes) -> bytes:
    return blake2b(data, key=key, digest_size=SIGNATURE_BYTES).digest()


def check_signed(keys: Sequence[bytes], data: bytes, signed: bytes, name: object) -> None:
    """Raises WrongSignature, with the `name` of the file, unless one of the keys has signed `data`."""
    if not any(hmac.compare_digest(signature(key, data), signed) for key in keys):
        raise WrongSignature(name)
