"""A digest of a table's rows that does not depend on their order."""

import hashlib
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec
from django.db import connections

_BYTES: Final = 16
_BATCH_ROWS: Final = 1000
_encode: Final = msgspec.msgpack.Encoder(enc_hook=str, order="deterministic").encode


class Digest:
    """The count of some rows and the sum of their hashes. Its text is stored in the mark of a waiting table."""

    def __init__(self) -> None:
        self.count = 0
        self._sum = 0

    def add(self, rows: Iterable[Sequence[Any]]) -> None:
        for row in rows:
            self.count += 1
            self._sum += int.from_bytes(hashlib.blake2b(_encode(row), digest_size=_BYTES).digest())

    def __str__(self) -> str:
        return f"{self.count}:{self._sum % 256**_BYTES:x}"


def count_in(digest: str) -> int:
    return int(digest.partition(":")[0])


def digest_of_table(alias: str, table: str) -> str:
    """Return the digest of a table. Unlike TableRows.digest(), it needs no model, but differs between the engines."""
    digest = Digest()
    with connections[alias].cursor() as cursor:
        cursor.execute(f"SELECT * FROM {cursor.db.ops.quote_name(table)}")
        while rows := cursor.fetchmany(_BATCH_ROWS):
            digest.add(rows)
    return str(digest)
