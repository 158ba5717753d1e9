"""The change feed: an iterator, Django signals and a WebSocket consumer. apply/metadata/changes.py stores it."""
