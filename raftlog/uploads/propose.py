"""Proposes FILE entries.

This works inside any transaction, because such an entry never waits for the database (rule: files).
"""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Iterable

from msgspec.structs import replace

from raftlog.apply.failures import proposal_failure, refusal_of
from raftlog.client import effects, propose
from raftlog.client.waits import Wait, WaitEvent
from raftlog.exceptions import NotProposed, OutcomeUnknown
from raftlog.exceptions.base import NotInLog
from raftlog.raft.consensus.entries import FILE
from raftlog.raft.server.ports import APPLIED, UNKNOWN, Outcome, RequiredSpace
from raftlog.uploads.change import CHUNK_BYTES, FileChange, encode_change
from raftlog.utils import forks


@forks.using_node
def _propose(change: FileChange) -> Outcome:
    """Block until this host has applied the change. Raises NotProposed, OutcomeUnknown."""
    try:
        # The client session is not opened, which would wait for the database. The catalog tracks the session's sequence
        # numbers.
        session, timeout = propose.current_session(), propose.limits().timeout
        with Wait(WaitEvent.FILES):
            pending = session.submit(encode_change(change), timeout, FILE)
            outcome = session.wait(pending, pending.sequence, timeout, waits_for_progress=True) or session.give_up(
                pending
            )
        destroys = change.action == "delete" or (change.action == "save" and change.overwrite)
        if destroys and outcome.status in (APPLIED, UNKNOWN):
            effects.note_destroyed_file()
        if outcome.status == APPLIED:
            return outcome
        if outcome.status != UNKNOWN:
            raise proposal_failure(outcome)
        # Nobody will ask for the result, and the entry must not overtake a later change.
        session.mark_resolved(pending.sequence)
        name, reason = os.fsdecode(change.name), refusal_of(outcome)[1]
        if change.action == "write":
            raise NotProposed(f"the file was not saved: {reason}. Try again")
        # There is no proposal ID, because raftlog.outcome() does not know about files.
        raise OutcomeUnknown(f"{reason}; the {change.action} of {name!r} may still take effect. Try again", "")
    except (NotInLog, OutcomeUnknown) as error:
        effects.note_failure(error)
        raise


def raise_for(result: str, path: str) -> None:
    """Raise the OSError for the result of an entry, if it is not ""."""
    if result:
        raise OSError(number := getattr(errno, result), os.strerror(number), path)


def delete(name: bytes, path: str) -> None:
    """Raises OSError about `path`, NotProposed, OutcomeUnknown."""
    raise_for(_propose(FileChange("delete", name)).result.decode(), path)


class Upload:
    """A context manager that sends one file, of which one chunk at a time is in memory. Methods raise like delete()."""

    def __init__(self, options: FileChange, size: int = 0) -> None:
        """`size` is the expected number of bytes, if known. A file without room is then refused at once."""
        self._size = size
        self._next = options  # the entry that would save the file now
        self._is_saved = False
        self._is_noted = False  # whether the cluster may have kept a part of the file

    def __enter__(self) -> Upload:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if not self._is_noted:
            return
        is_over = self._is_saved
        # If the cluster is unavailable, waiting again would only delay the error, so the node takes over.
        if not is_over and not isinstance(error, NotInLog | OutcomeUnknown):
            with contextlib.suppress(NotInLog, OutcomeUnknown):
                _propose(FileChange("discard", upload=self._next.upload))
                is_over = True
        self._tell_node("ended" if is_over else "abandoned")

    def _tell_node(self, state: str) -> None:
        propose.current_session().proposer.note_upload(self._next.upload, state)

    def write(self, chunks: Iterable[bytes], path: str) -> None:
        """Send all but the last CHUNK_BYTES, so that a small file needs only one entry."""
        held = bytearray()
        for chunk in chunks:
            for start in range(0, len(chunk), CHUNK_BYTES):
                held += chunk[start : start + CHUNK_BYTES]
                if len(held) > CHUNK_BYTES:
                    self._send(replace(self._next, action="write", data=bytes(held[:CHUNK_BYTES])), path)
                    self._next.offset += CHUNK_BYTES
                    del held[:CHUNK_BYTES]
        self._next.data = bytes(held)

    def save(self, name: bytes, path: str) -> None:
        """After FileExistsError, call this again with another name."""
        self._send(replace(self._next, name=name), path)
        self._is_saved = True

    def _send(self, change: FileChange, path: str) -> None:
        size = max(self._size, change.offset + len(change.data))
        unsent = size - change.offset
        try:
            if reason := propose.missing_space(RequiredSpace(log=unsent, upload=unsent, file=size)):
                raise OSError(errno.ENOSPC, f"No space left on device: {reason}", path)
        except (NotInLog, OutcomeUnknown) as error:
            effects.note_failure(error)
            raise
        outcome = _propose(change)
        self._next.upload = change.upload or outcome.index
        if change.action == "write" or outcome.result:  # again for each chunk, because the node may have restarted
            self._is_noted = True
            self._tell_node("begun")
        raise_for(outcome.result.decode(), path)
