"""What the nodes must agree on, so that a new leader neither repeats a mail nor misses the end of a problem.

It cannot be in the log, because a cluster without a majority writes nothing. Instead, each node keeps a copy in its
data directory, and the nodes exchange their copies. The later of two changes wins.
"""

import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from raftlog.contrib.alerts.problems import Changes, failures_of, summary_of
from raftlog.raft.server.node_request import NodeRequest
from raftlog.raft.server.problems import FailureGroup

FILE_NAME: Final = "alerts"


class Flag(msgspec.Struct, frozen=True, order=True):
    changed_at: float = 0.0  # Unix time
    is_set: bool = False
    summary: str = ""  # unused, but 0.2.0 has stored it


class MailedProblem(msgspec.Struct, frozen=True):
    """The latest mail about a problem. Times are Unix times, and the first three fields are those of a Flag."""

    changed_at: float = 0.0  # increases with each mail, whatever the clocks say
    is_set: bool = False  # until its end is mailed too
    summary: str = ""
    sent_at: float = 0.0  # 0 if 0.2.0 has stored it
    failures: dict[str, FailureGroup] = {}
    escalated_at: float = 0.0  # when further failures were last mailed, or 0


class UnsentProblem(msgspec.Struct, frozen=True, order=True):
    """A problem whose mail was due. Any later mail about it makes this obsolete."""

    follows: float = 0.0  # the `changed_at` of the previous mail, or 0
    due_at: float = 0.0  # Unix time
    summary: str = ""
    sender: str = ""
    situation: str = ""  # of the whole cluster, as the mail would have described it


class AlertState(msgspec.Struct, frozen=True):
    mailed: dict[str, MailedProblem] = {}  # by the key of a problem
    drained: dict[str, Flag] = {}  # by node ID, because a host that is down cannot say that it is drained
    unsent: dict[str, UnsentProblem] = {}  # by key

    def last_mail(self, key: str) -> MailedProblem:
        return self.mailed.get(key, MailedProblem())

    def still_open(self) -> dict[str, MailedProblem]:
        return {key: mail for key, mail in self.mailed.items() if mail.is_set}

    def still_unsent(self) -> dict[str, UnsentProblem]:
        return {key: each for key, each in self.unsent.items() if each.follows == self.last_mail(key).changed_at}


class ExchangeAlertState(NodeRequest[AlertState], frozen=True, tag="exchange_alert_state"):
    """The receiver merges this state into its own, and answers with the result."""

    state: AlertState


class StoredState:
    """This node's copy of the AlertState, which is kept in a file in its data directory. Thread-safe."""

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / FILE_NAME
        self._lock = threading.Lock()
        self.current = AlertState()  # replaced, but never changed
        with suppress(OSError, msgspec.DecodeError):  # the peers have it too, and at worst a mail is repeated
            self.current = msgspec.json.decode(self._path.read_bytes(), type=AlertState)

    def merge(self, other: AlertState) -> None:
        with self._lock:
            own = self.current
            merged = AlertState(
                mailed=_latest(own.mailed, other.mailed, _order_of_mail),
                drained=_latest(own.drained, other.drained),
                unsent=_latest(own.unsent, other.unsent),
            )
            if merged != own:
                self.current = merged
                with suppress(OSError):  # a full disk must still be mailed
                    self._path.write_bytes(msgspec.json.encode(merged))

    def note_drained(self, node_id: str, is_drained: bool, seen_at: float) -> bool:
        """Record whether a node is drained, and return whether that differs from the stored state.

        An observation from before the latest change has no effect.
        """
        if is_drained == self.current.drained.get(node_id, Flag()).is_set:
            return False
        self.merge(AlertState(drained={node_id: Flag(seen_at, is_drained)}))
        return True

    def note_due(self, changes: Changes, sender: str, situation: str, now: float) -> bool:
        """Record that a mail about these problems is due, and return whether any of them was not yet recorded.

        Call this before the attempt to mail them, so that their end is reported even if no attempt succeeds.
        """
        state = self.current
        unsent = {
            key: UnsentProblem(state.last_mail(key).changed_at, now, summary_of(conditions[0]), sender, situation)
            for key, conditions in (changes.begun | changes.escalated).items()
            if key not in state.still_unsent()
        }
        self.merge(AlertState(unsent=unsent))
        return bool(unsent)

    def note_mailed(self, changes: Changes, before: AlertState, now: float) -> None:
        """Record that a mail about these changes has been sent.

        `before` is the state from which the mail was composed. A problem whose record has changed since then is left as
        it is.
        """
        mailed = {}
        for key in [*changes.present, *changes.ended]:
            previous = before.last_mail(key)
            if previous.changed_at != self.current.last_mail(key).changed_at:
                continue
            # The previous change may be from a host whose clock is ahead.
            changed_at = max(now, previous.changed_at + 0.001)
            if conditions := changes.present.get(key):
                mailed[key] = MailedProblem(
                    changed_at,
                    is_set=True,
                    summary=summary_of(conditions[0]),
                    sent_at=now,
                    failures=failures_of(key, conditions),
                    escalated_at=now if key in changes.escalated else previous.escalated_at,
                )
            else:
                mailed[key] = MailedProblem(changed_at)
        self.merge(AlertState(mailed=mailed))


def _order_of_mail(mail: MailedProblem) -> tuple[float, bool, str, float]:
    return mail.changed_at, mail.is_set, mail.summary, mail.sent_at


def _latest[T](
    first: dict[str, T], second: dict[str, T], order: Callable[[T], Any] = lambda each: each
) -> dict[str, T]:
    return first | second | {key: max(first[key], second[key], key=order) for key in first.keys() & second.keys()}
