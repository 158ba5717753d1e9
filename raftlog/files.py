"""The storage backend for replicated uploads (docs/howto/files.md). It is implemented in uploads/."""

from raftlog.uploads.storage import ReplicatedStorage

__all__ = ["ReplicatedStorage"]
