"""Encrypts and authenticates the frames between hosts (protocol version 2, rule: encrypted traffic).

    sequence (8 bytes, big-endian) | kind (1 byte) | encrypted body | tag (16 bytes)

The cipher is AES-256-GCM, with the sequence as its nonce, and the sequence and kind as associated data. A key and nonce
never repeat, because each direction of each connection has its own session key, and uses each sequence once.
"""

import struct
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

KEY_BYTES: Final = 32
NONCE_BYTES: Final = 12
# AES-GCM weakens with the amount of data under one key, which TLS 1.3 limits to about 360 GiB (RFC 8446, 5.5). This
# many frames of the largest size are 32 GiB.
FRAMES_PER_KEY: Final = 1 << 16

_HEADER: Final = struct.Struct(">QB")  # sequence and kind


class FrameCipher:
    """The FrameProtection (frames.py) for one direction of a session. Not thread-safe."""

    def __init__(self, session_key: bytes) -> None:
        self._session_key = session_key
        self._key_number = 0
        self._cipher = self._derive(0)

    def seal(self, sequence: int, kind: int, body: bytes) -> bytes:
        header = _HEADER.pack(sequence, kind)
        return header + self._cipher_for(sequence).encrypt(sequence.to_bytes(NONCE_BYTES, "big"), body, header)

    def open(self, sequence: int, frame: bytes) -> tuple[int, memoryview] | None:
        header, encrypted = frame[: _HEADER.size], memoryview(frame)[_HEADER.size :]
        try:
            body = self._cipher_for(sequence).decrypt(sequence.to_bytes(NONCE_BYTES, "big"), encrypted, header)
        except InvalidTag:
            return None
        return header[-1], memoryview(body)

    def _cipher_for(self, sequence: int) -> AESGCM:
        """Return the cipher for the frame with this sequence number.

        The sequence decides the key, so both sides change keys at the same frame without a message.
        """
        key_number = sequence // FRAMES_PER_KEY
        if key_number != self._key_number:
            self._cipher = self._derive(key_number)
            self._key_number = key_number
        return self._cipher

    def _derive(self, key_number: int) -> AESGCM:
        label = b"raftlog frame key" + key_number.to_bytes(8, "big")
        return AESGCM(HKDFExpand(SHA256(), KEY_BYTES, label).derive(self._session_key))
