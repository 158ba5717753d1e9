"""The Django signals that raftlog sends. An exception in a receiver is logged, and changes nothing.

Each entry names the thread in which the receivers run.

`leader_changed`: sender the Node; `leader_id` (str, "" where none is known), `term` (int).
    Sent by the node's event thread, for every change that this node learns of.
`membership_changed`: sender the Node; `configuration` (raftlog.consensus.configuration.Configuration), `index` (int).
    Sent by the node's event thread.
`entry_applied`: sender DatabaseStateMachine; `index`, `term` (int), `command` (str, its name), `version` (int),
    `status` (raftlog.runtime.ports.APPLIED or FAILED). Sent by the state-machine thread, once for each command,
    after the transaction of its batch was committed, on every node alike. A slow receiver slows the node down.
`divergence_found`: sender the Node; `divergence` (raftlog.fingerprints.differences.Divergence: node_id, index,
    is_exact, cause, command, version, tables, rows with key and both values, peer). Sent once, by the thread that
    found it, on the node whose database differs from the majority's.
`damage_found`: sender the Node; `finding` (raftlog.storage.verify.Finding: path, offset, what, entries). Sent by the
    scrubber's thread, once for each place of this node's folder that is not as it was written.
`rows_changed`: sender the model, None if the project has none for the table; `table`, `model`, `operation`, `keys`
    (list of primary keys), `columns`, `index`, `command`, `from_here`. See raftlog.Change and raftlog.ChangedRow. Sent
    after the commit, in the order of the log, by the thread that follows the change feed. That thread runs in the
    node's process, and in processes that have called raftlog.follow_changes().
`changes_reset`: sender None; `index` (int). Some changes before this index were missed. Rebuild everything that was
    made from changes. Sent by the thread that follows the change feed.
"""

from __future__ import annotations

import logging
from typing import Any

from django.dispatch import Signal

from raftlog.log_fields import log_fields

leader_changed = Signal()
membership_changed = Signal()
entry_applied = Signal()
divergence_found = Signal()
damage_found = Signal()
rows_changed = Signal()
changes_reset = Signal()


def send_logged(signal: Signal, logger: logging.Logger, **arguments: Any) -> None:
    """Send to all receivers. If one of them raises, that is logged, and the others still get the signal. Any thread."""
    for receiver, answer in signal.send_robust(**arguments):
        if isinstance(answer, Exception):
            logger.error(
                "receiver %r of a signal failed: %s. Mend the receiver: this signal is not sent again",
                receiver,
                answer,
                exc_info=answer,
                extra=log_fields("receiver_failed", about=repr(receiver), reason=str(answer)),
            )
