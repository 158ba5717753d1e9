"""log_fields() adds structured fields to raftlog's log records.

    logger.warning("refused %s: …", client, extra=log_fields("connection_refused", peer=client, code=code))

Each field becomes an attribute of the record, such as `record.raftlog_event`. The prefix avoids clashes with the
project's own attributes. docs/reference/logs.md lists all events and fields.
"""

from typing import Final, TypedDict, Unpack

PREFIX: Final = "raftlog_"


class Fields(TypedDict, total=False):
    """The optional fields of an event."""

    node: str
    term: int
    index: int
    peer: str
    about: str
    reason: str
    code: int
    bytes: int
    seconds: float


def log_fields(event: str, **fields: Unpack[Fields]) -> dict[str, object]:
    """Return the `extra` argument for a logging call. `event` must be listed in docs/reference/logs.md."""
    return {f"{PREFIX}event": event} | {f"{PREFIX}{name}": value for name, value in fields.items()}
