"""The Channels consumer that notifies browsers of changed rows (docs/howto/changes.md). It is implemented in feed/."""

from raftlog.feed.consumer import ChangesConsumer

__all__ = ["ChangesConsumer"]
