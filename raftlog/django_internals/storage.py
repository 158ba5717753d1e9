"""The permissions with which a FileSystemStorage was created."""

from typing import Any

from django.core.files.storage import FileSystemStorage

from raftlog.utils.upstream import require

require(FileSystemStorage, "_file_permissions_mode")


def own_file_mode(storage: Any) -> int:
    """Return the storage's own `file_permissions_mode`, or 0. The public attribute has a setting as its default."""
    return int(storage._file_permissions_mode or 0)
