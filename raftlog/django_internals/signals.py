"""The receivers of a signal."""

from django.dispatch import Signal

from raftlog.utils.upstream import require

require(Signal, "receivers")


def has_any_receiver(signal: Signal) -> bool:
    """Return whether the signal has a receiver for any sender.

    `Signal.has_listeners()` ignores receivers that name a sender.
    """
    return bool(signal.receivers)
