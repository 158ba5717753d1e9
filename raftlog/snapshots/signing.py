"""Signatures of backups and archived entries, made with the cluster's secret and checked before a restore.

Without them, anyone with write access to the backup bucket or disk could alter the restored database, for example to
add an administrator or, on PostgreSQL, to run arbitrary SQL. Signing does not encrypt: read access reveals all rows.
The functions are stateless and thread-safe.
"""

import hmac
from collections.abc import Sequence
from hashlib import blake2b
from typing import Final

from raftlog.exceptions import RaftlogError

SIGNATURE_BYTES: Final = 32


class WrongSignature(RaftlogError):
    """A backup or archived entries are not signed with a secret of this cluster."""

    def __init__(self, name: object) -> None:
        super().__init__(str(name))

    def __str__(self) -> str:
        (name,) = self.args
        return (
            f"{name} is not signed with a secret of this cluster. Either someone else created or modified it, or the "
            "secret has changed. In that case, add the old secret to RAFTLOG['RETIRED_SECRET_KEYS'] and try "
            "again. `raft restore --unsigned` skips this check; use it only if no one else could have written the file"
        )


def signing_keys(secret_keys: Sequence[bytes]) -> list[bytes]:
    """Derive keys that are used only for signatures. The first one signs, and any of them can verify."""
    return [hmac.digest(secret, b"raftlog.backups", "sha256") for secret in secret_keys]


def signature(key: bytes, data: bytes) -> bytes:
    return blake2b(data, key=key, digest_size=SIGNATURE_BYTES).digest()


def check_signed(keys: Sequence[bytes], data: bytes, signed: bytes, name: object) -> None:
    """Raise WrongSignature, with the `name` of the file, unless one of the keys has signed `data`."""
    if not any(hmac.compare_digest(signature(key, data), signed) for key in keys):
        raise WrongSignature(name)
