"""Reads the change feed: an iterator, Django signals (signals.py) and a WebSocket consumer (consumers.py).

The core writes the feed (apply/metadata/changes.py).
"""

from raftlog.contrib.feed.follow import follow_changes
from raftlog.contrib.feed.reader import Change, ChangedRow, FeedProgress, FeedReset, changes

__all__ = ["Change", "ChangedRow", "FeedProgress", "FeedReset", "changes", "follow_changes"]
