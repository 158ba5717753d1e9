"""The Django signals that raftlog sends. Exceptions raised by receivers are logged and otherwise ignored."""

from __future__ import annotations

import logging
from typing import Any

from django.dispatch import Signal

from raftlog.log_fields import log_fields

leader_changed = Signal()
"""Sent by the node's event thread whenever the node learns of a change of leader.

The sender is the node. Arguments: `leader_id` (`""` if unknown) and `term`.
"""

membership_changed = Signal()
"""Sent by the node's event thread when the cluster's membership changes.

The sender is the node. Arguments: `configuration` (a `raftlog.consensus.configuration.Configuration`) and `index`.
"""

entry_applied = Signal()
"""Sent on every node once per command, after its batch commits. A slow receiver delays the state machine thread.

The sender is `DatabaseStateMachine`. Arguments: `index`, `term`, `command` (its name), `version` and `status`
(`raftlog.runtime.ports.APPLIED` or `FAILED`).
"""

divergence_found = Signal()
"""Sent once on a node whose database differs from the majority's, by the thread that detected it.

The sender is the node. Argument: `divergence` (a `raftlog.fingerprints.differences.Divergence`).
"""

damage_found = Signal()
"""Sent by the scrubber thread once for each corruption that it finds in the node's directory.

The sender is the node. Argument: `finding` (a `raftlog.storage.verify.Finding`).
"""

rows_changed = Signal()
"""Sent after commit, in log order, by the thread that follows the change feed.

That thread runs in the node's process and in any process that has called `raftlog.follow_changes()`. The sender is the
model, or None if the table has none. Arguments: `table`, `model`, `operation`, `keys` (a list of primary keys),
`columns`, `index`, `command` and `from_here`, as in `raftlog.Change` and `raftlog.ChangedRow`.
"""

changes_reset = Signal()
"""Sent by the thread that follows the change feed when it has missed changes. Rebuild anything derived from them.

The sender is None. Argument: `index`, after which the feed continues.
"""


def send_logged(signal: Signal, logger: logging.Logger, **arguments: Any) -> None:
    """Send a signal to all receivers, logging any exceptions that they raise. Thread-safe."""
    for receiver, answer in signal.send_robust(**arguments):
        if isinstance(answer, Exception):
            logger.error(
                "signal receiver %r failed: %s. The signal will not be sent again",
                receiver,
                answer,
                exc_info=answer,
                extra=log_fields("receiver_failed", about=repr(receiver), reason=str(answer)),
            )
