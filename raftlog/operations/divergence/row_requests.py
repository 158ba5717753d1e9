"""Answers the requests with which one node reads the hashes and rows of another node's tables."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from raftlog.apply.transactions.fingerprint import sum_of
from raftlog.apply.transactions.write_set import row_hash
from raftlog.operations.divergence.table_reader import TableReader
from raftlog.operations.divergence.table_sums import (
    CHUNK,
    sum_rows,
)
from raftlog.operations.inspection.secrets import without_secrets

SHOWN: Final = 200  # maximum number of characters or bytes to show of a value

# A question about the rows of one node: (name of ANSWERS, arguments) -> answer. Raises RaftlogError.
Ask = Callable[[str, dict[str, Any]], Any]


def answer_chunk(reader: TableReader, arguments: dict[str, Any]) -> dict[str, Any]:
    """Return the checksum of the next chunk after a key, and the chunk's last key (None at the end of the table)."""
    with reader.snapshot() as snapshot:
        images = snapshot.images(table := arguments["table"], arguments["after"], None, CHUNK)
        return {"last": snapshot.key_of(table, images[-1]) if len(images) == CHUNK else None, "sum": sum_of(images)}


def answer_hashes(reader: TableReader, arguments: dict[str, Any]) -> list[tuple[list[Any], bytes]]:
    """Key and hash of each row between two keys."""
    with reader.snapshot() as snapshot:
        images = snapshot.images(table := arguments["table"], arguments["after"], arguments["upto"], 2 * CHUNK)
        return [(snapshot.key_of(table, image), row_hash(image)) for image in images]


def answer_sum(reader: TableReader, arguments: dict[str, Any]) -> bytes:
    """The sum of all rows of a table between two keys."""
    return sum_rows(reader.snapshot, arguments["table"], arguments["after"], arguments["upto"])[1]


def answer_row(reader: TableReader, arguments: dict[str, Any]) -> dict[str, Any]:
    """Return one row and its key, with secrets hidden, and an index by which the row was last written."""
    table, key = arguments["table"], arguments["key"]
    with reader.snapshot() as snapshot:
        image = snapshot.image(table, key)
        shown = shown_key = None
        if image is not None and (table_schema := snapshot.table_schema(table)) is not None:
            values = without_secrets(table, dict(zip(snapshot.columns(table), image, strict=True)))
            shown_key = [values[table_schema.columns[position]] for position in table_schema.key]
            shown = {name: value[:SHOWN] if isinstance(value, str | bytes) else value for name, value in values.items()}
        return {
            "applied": snapshot.applied_index,
            "written": snapshot.last_written(table, key),
            "hash": row_hash(image) if image is not None else b"",
            "row": shown,
            "key": shown_key,
        }


ANSWERS: Final[dict[str, Callable[[TableReader, dict[str, Any]], Any]]] = {
    "fingerprint_chunk": answer_chunk,
    "fingerprint_hashes": answer_hashes,
    "fingerprint_row": answer_row,
    "fingerprint_sum": answer_sum,
}


def asking(reader: TableReader) -> Ask:
    """Return an Ask that answers from this process's own database."""
    return lambda name, arguments: ANSWERS[name](reader, arguments)
