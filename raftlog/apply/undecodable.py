"""The error for an entry that cannot be decoded (rule: malformed entries)."""

from typing import Final

import msgspec

from raftlog.exceptions.consensus import InvalidEntry, MalformedEntry

# msgspec raises TypeError for a list that is the key of a map, and OverflowError for a timestamp that is out of range.
DECODE_ERRORS: Final = (msgspec.MsgspecError, ValueError, TypeError, OverflowError, RecursionError)


def undecodable(what: str, error: Exception, *, may_be_newer: bool) -> InvalidEntry:
    """Return the exception for an entry that cannot be decoded.

    It is MalformedEntry only if no host can decode the entry. How deeply values may be nested depends on the host.
    """
    if may_be_newer or isinstance(error, RecursionError) or isinstance(error.__cause__, RecursionError):
        return InvalidEntry(f"{what} cannot be decoded: {error}. Install the version of raftlog that made it")
    return MalformedEntry(f"{what} cannot be decoded: {error}. Report this as a bug")
