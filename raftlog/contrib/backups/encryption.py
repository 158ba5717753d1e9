"""Encrypts stored files in the age format (https://age-encryption.org/v1) with BACKUP_ENCRYPTION_KEYS.

A file is recognized by its header, so those from before the keys were set remain readable. Encryption does not replace
the signatures inside the files, because anyone who knows the public key can encrypt.

Only pyrage's stream functions are used. encrypt_file() holds the GIL throughout, which would stop a node's heartbeats.
"""

import contextlib
import io
import os
import shutil
from collections.abc import Iterator
from typing import Any, BinaryIO, Final

from blake3 import blake3

from raftlog.conf import Settings
from raftlog.contrib.backups.errors import DamagedFile, KeyUnavailable
from raftlog.raft.log.large_files import temporary_file
from raftlog.raft.log.markers import is_marked
from raftlog.snapshots.file import AGE_HEADER

# The marker in the data directory which says that a member's node has keys (member_keys.py).
ENCRYPTED_BACKUPS: Final = "encrypted_backups"
_SETTING: Final = "RAFTLOG['BACKUP_ENCRYPTION_KEYS']"
_FIRST_RECIPIENT: Final = b"-> X25519 "
_MAX_BYTES_IN_MEMORY: Final = 1 << 20


def load_identities(settings: Settings) -> list[Any]:
    """Return the keys as pyrage's objects. Raises KeyUnavailable."""
    pyrage = _import_pyrage()
    identities = []
    for number, key in enumerate(settings.backup_encryption_keys):
        try:
            identities.append(pyrage.x25519.Identity.from_str(key))
        except pyrage.IdentityError:
            raise KeyUnavailable(
                f"{_SETTING}[{number}] does not match its checksum. Copy the key again from the output of age-keygen"
            ) from None
    return identities


def key_fingerprints(settings: Settings) -> list[str]:
    """Return a hash of each key, by which hosts compare their keys without revealing them."""
    return [
        blake3(key.upper().encode(), derive_key_context="raftlog backup key fingerprint").hexdigest(8)
        for key in settings.backup_encryption_keys
    ]


def refuse_unencrypted(settings: Settings) -> None:
    """Raise KeyUnavailable if this process has no key, although a member has (member_keys.py)."""
    if not settings.backup_encryption_keys and is_marked(settings.data_dir, ENCRYPTED_BACKUPS):
        raise KeyUnavailable(
            f"nothing is stored, because this cluster encrypts its backups, but this process has no {_SETTING}. Give "
            "it the nodes' keys, for example in RAFTLOG_BACKUP_ENCRYPTION_KEYS. To stop encrypting, restart every "
            "member's node without keys"
        )


@contextlib.contextmanager
def encrypted(source: BinaryIO, settings: Settings) -> Iterator[BinaryIO]:
    """Yield an encrypted copy of `source`, or `source` itself if no member has a key. Raises KeyUnavailable, OSError.

    The copy is a file rather than a pipe, because storages seek in what they upload.
    """
    refuse_unencrypted(settings)
    if not settings.backup_encryption_keys:
        yield source
        return
    recipient = load_identities(settings)[0].to_public()
    with _temporary_file(source.seek(0, os.SEEK_END), settings) as copy:
        source.seek(0)
        with _Transfer(source, copy) as transfer:
            _import_pyrage().encrypt_io(transfer, transfer, [recipient])
        copy.seek(0)
        yield copy


def copy_decrypted(source: BinaryIO, target: BinaryIO, settings: Settings, name: str) -> None:
    """Copy a file, decrypting it if necessary. Raises DamagedFile, KeyUnavailable, and whatever the two files raise."""
    start = source.read(len(AGE_HEADER) + len(_FIRST_RECIPIENT))
    if start.startswith(AGE_HEADER):
        _decrypt(_Transfer(source, target, start), settings, name)
    elif start and (AGE_HEADER.startswith(start) or start.endswith(_FIRST_RECIPIENT)):
        raise DamagedFile(f"{name} is truncated or modified in its first line. Use another backup")
    else:
        target.write(start)
        shutil.copyfileobj(source, target)


def _decrypt(transfer: _Transfer, settings: Settings, name: str) -> None:
    if not settings.backup_encryption_keys:
        raise KeyUnavailable(f"{name} is encrypted, but {_SETTING} is not set. Add the key that encrypted it")
    pyrage = _import_pyrage()
    identities = load_identities(settings)
    with transfer:
        try:
            pyrage.decrypt_io(transfer, transfer, identities)
        except (pyrage.DecryptError, OSError) as error:
            # The format cannot distinguish another key from damage to the header's lines for this key.
            if _is_wrong_key(error):
                raise KeyUnavailable(
                    f"{name} is encrypted, and no key in {_SETTING} opens it. Add the key that encrypted it"
                ) from None
            reason = str(error).partition("\n")[0]
            raise DamagedFile(f"{name} is truncated or modified ({reason}). Use another backup") from None


def _is_wrong_key(error: Exception) -> bool:
    """Return whether a decryption error means that none of the keys fits.

    pyrage has no class for this error, so this function provokes one and compares the messages, whatever their wording
    is.
    """
    pyrage = _import_pyrage()
    generate = pyrage.x25519.Identity.generate
    try:
        pyrage.decrypt(pyrage.encrypt(b"", [generate().to_public()]), [generate()])
    except pyrage.DecryptError as example:
        return str(error) == str(example)
    return False


class _Transfer:
    """The reader and writer that pyrage is given. On exit, it raises any exception of the underlying files.

    pyrage reports a failed read like a damaged file, and encrypt_io() ignores a failure of its last write.
    """

    def __init__(self, source: BinaryIO, target: BinaryIO, already_read: bytes = b"") -> None:
        self._source = source
        self._target = target
        self._already_read = io.BytesIO(already_read)
        self._error: BaseException | None = None

    def __enter__(self) -> _Transfer:
        return self

    def __exit__(self, *exception: object) -> None:
        if self._error is not None:
            raise self._error from None

    def read(self, size: int) -> bytes:
        try:
            return self._already_read.read(size) or self._source.read(size)
        except BaseException as error:
            self._error = error
            raise

    def write(self, block: bytes) -> int:
        try:
            return self._target.write(block)
        except BaseException as error:
            self._error = error
            raise

    def flush(self) -> None:
        """Do nothing, because the owner of the target flushes it."""


def _temporary_file(size: int, settings: Settings) -> contextlib.AbstractContextManager[BinaryIO]:
    """Return a temporary file for `size` bytes, which is in memory if that is small.

    A large one goes on the disk of DATA_DIR, because the system's temporary directory may be in memory.
    """
    if size <= _MAX_BYTES_IN_MEMORY:
        return io.BytesIO()
    data_dir = settings.data_dir.absolute()
    directory = next(each for each in (data_dir, *data_dir.parents) if each.exists())
    return temporary_file(directory)


def _import_pyrage() -> Any:
    try:
        import pyrage  # noqa: PLC0415
    except ImportError:
        raise KeyUnavailable(
            "encrypted backups require pyrage, which is not installed. Run `pip install 'raftlog[encryption]'`"
        ) from None
    return pyrage
