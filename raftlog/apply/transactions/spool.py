"""A list of byte strings that moves to a temporary file as it grows, so that large transactions need little memory."""

import os
import tempfile
import weakref
from collections.abc import Iterator
from typing import IO, Final

from django.db.utils import OperationalError

IN_MEMORY: Final = 4 << 20  # bytes


class Spool:
    """Records in the order in which they were appended. The file ends with this object. Not thread-safe."""

    def __init__(self) -> None:
        self._records: list[bytes | tuple[int, int]] = []  # the record itself, or its offset and length in the file
        self._file: IO[bytes] | None = None
        self.size = 0  # bytes of all records

    def __len__(self) -> int:
        return len(self._records)

    def __iter__(self) -> Iterator[bytes]:
        return map(self.__getitem__, range(len(self._records)))

    def __getitem__(self, number: int) -> bytes:
        record = self._records[number]
        if isinstance(record, bytes):
            return record
        assert self._file is not None
        self._file.seek(record[0])
        return self._file.read(record[1])

    def append(self, record: bytes) -> None:
        """Add a record at the end.

        Raises OperationalError if the file cannot be written, in which case nothing has changed.
        """
        self._records.append(record if self.size + len(record) <= IN_MEMORY else self._write(record))
        self.size += len(record)

    def truncate(self, count: int) -> None:
        """Discard all but the first `count` records."""
        self.size -= sum(len(record) if isinstance(record, bytes) else record[1] for record in self._records[count:])
        del self._records[count:]

    def _write(self, record: bytes) -> tuple[int, int]:
        try:
            if self._file is None:
                self._file = tempfile.TemporaryFile(prefix="raftlog-", buffering=0)  # noqa: SIM115
                weakref.finalize(self, self._file.close)
            written = 0
            while written < len(record):
                written += os.pwrite(self._file.fileno(), memoryview(record)[written:], self.size + written)
        except OSError as error:
            raise OperationalError(
                f"a large transaction cannot be stored in {tempfile.gettempdir()} after {self.size} bytes: {error}. "
                "Free space there, or set TMPDIR to another directory"
            ) from error
        return self.size, len(record)
