"""Refuses a command in the caller's process, for a moment after the leader's queue has refused it (rule: overload).

Such a refusal costs no message, and none of the CPU time that the leader needs for the calls that it has accepted.
These functions are thread-safe.
"""

from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from raftlog.client import effects, waits
from raftlog.client.refusals import refusal_of
from raftlog.commands.function import CommandFunction
from raftlog.exceptions import Overloaded
from raftlog.raft.server.ports import Outcome
from raftlog.utils import clock


class _Pause(NamedTuple):
    ends_at: float
    timeout: float  # of the refused call. The leader may accept a call that can wait for longer
    text: str


_pauses: Final[WeakKeyDictionary[CommandFunction, _Pause]] = WeakKeyDictionary()


def note_outcome(command: CommandFunction, timeout: float, outcome: Outcome) -> None:
    """Begin the pause that the outcome of a call with this timeout asks for, if any."""
    if outcome.retry_after:
        _pauses[command] = _Pause(clock.monotonic() + outcome.retry_after, timeout, refusal_of(outcome)[1])


def refuse_during_pause(command: CommandFunction, timeout: float) -> None:
    """Raise Overloaded if the leader has just refused a call of this command whose timeout was at least as long."""
    pause = _pauses.get(command)
    if pause is None or timeout > pause.timeout or (remaining := pause.ends_at - clock.monotonic()) <= 0:
        return
    waits.count_refusal(command.name)
    with effects.proposing():
        raise Overloaded(pause.text, remaining)
