"""The Django signals that raftlog sends. Exceptions raised by receivers are logged and otherwise ignored."""

import logging
from typing import Any

from django.dispatch import Signal

from raftlog.utils.log_fields import log_fields
from raftlog.utils.reporting import report_exception

__all__ = ["damage_found", "divergence_found"]

divergence_found = Signal()
"""Sent once on a node whose database differs from the majority's, by the thread that detected the difference.

The sender is None. Arguments: `node_id` (str), `index` (int, a log index at or before which the difference arose),
`tables` (a list of the names of the tables that differ, which may be empty) and `description` (str, a text for people
whose wording may change).
"""

damage_found = Signal()
"""Sent by the scrubber thread once for each corruption that it finds in the node's directory.

The sender is None. Arguments: `node_id` (str), `path` (str, the damaged file or its directory) and `description` (str,
a text for people whose wording may change).
"""


def send_logged(signal: Signal, logger: logging.Logger, **arguments: Any) -> None:
    """Send a signal to all receivers, logging any exceptions that they raise. Thread-safe."""
    for receiver, answer in signal.send_robust(**arguments):
        if isinstance(answer, Exception):
            text = f"signal receiver {receiver!r} failed. The signal will not be sent again"
            fields = log_fields("receiver_failed", about=repr(receiver), reason=type(answer).__name__)
            report_exception(logger, text, answer, extra=fields)
