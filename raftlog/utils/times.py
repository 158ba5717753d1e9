"""Formats times for people, so that any option that takes a time reads the text back as the same instant."""

from datetime import UTC, datetime, timedelta
from typing import Final

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def format_log_time(microseconds: int) -> str:
    """Return ISO 8601 with an offset. No digit is dropped, because an earlier time would exclude the entry itself."""
    return (_EPOCH + timedelta(microseconds=microseconds)).isoformat(timespec="microseconds")
