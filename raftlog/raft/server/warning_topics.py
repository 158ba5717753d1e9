"""What a node's warning is about, so that the admin can link it to a page without reading its text."""

from __future__ import annotations

from enum import StrEnum
from typing import Any


class WarningTopic(StrEnum):
    """The values are sent in a node's status. A warning that no particular page explains has no topic."""

    FAILED_CALLS = "failed_calls"
    RETRYING_CALLS = "retrying_calls"
    OVERDUE_CALLS = "overdue_calls"
    SCHEDULES = "schedules"  # one is suspended or held back
    SLOW_COMMAND = "slow_command"  # it fills the queue of calls, or was blocked
    DIVERGENCE = "divergence"  # the hosts' databases differ, or may differ
    FAILED_ENTRY = "failed_entry"


def warning_fields(topics: dict[str, WarningTopic]) -> dict[str, Any]:
    """Return the fields of Component.status() for these warnings, which map each text to its topic."""
    return {"warnings": list(topics), "warning_topics": {text: topic.value for text, topic in topics.items()}}
