"""The structured logging fields for Raft events (see log_fields.py)."""

import re
from typing import Any, Final

from raftlog.raft.consensus.events import Event
from raftlog.utils.log_fields import PREFIX, log_fields

# Event attribute -> log record field. If several attributes map to one field, the first wins.
FIELD_OF: Final = {
    "term": "term",
    "leader_id": "peer",
    "candidate_id": "peer",
    "to": "peer",
    "peer": "peer",
    "node_id": "peer",
    "servers": "peer",
    "address": "about",
    "reason": "reason",
    "reasons": "reason",
    "why": "reason",
    "index": "index",
    "last_log_index": "index",
    "barrier": "index",
    "next_index": "index",
    "first_index": "index",
    "minimum_index": "index",
}


def name_of(event: type[Event]) -> str:
    """Return the name of an event for logging, such as "became_leader" for `BecameLeader`."""
    return re.sub(r"(?<!^)(?=[A-Z])", "_", event.__name__).lower()


def event_fields(node_id: str, event: Event) -> dict[str, object]:
    """Return the `extra=` argument for logging an event, omitting empty fields. Thread-safe."""
    found: dict[str, Any] = log_fields(name_of(type(event)), node=node_id)
    for attribute in event.__struct_fields__:
        name, value = FIELD_OF.get(attribute), getattr(event, attribute)
        if name is not None and value:
            found.setdefault(f"{PREFIX}{name}", "; ".join(value) if isinstance(value, tuple) else value)
    return found
