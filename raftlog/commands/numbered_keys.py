"""Derives the keys of a request's commands from the request's own key (rule: idempotency keys).

A repeat of the request must give each call the same number, however often either run has had to retry. A call
therefore keeps its number until its caller has learned that the call took effect.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass

from raftlog.commands import codec
from raftlog.commands.idempotency_key import MAX_KEY_LENGTH, IdempotencyName
from raftlog.exceptions import OutcomeUnknown


@dataclass
class NumberedCall:
    """A call, together with its retries."""

    name: IdempotencyName
    digest: bytes  # of the command, its arguments and the namespace of keys
    is_running: bool = False
    has_succeeded: bool = False
    proposal_id: str = ""  # of the last attempt whose outcome was unknown


class NumberedKeys:
    """The keys `key`/1, `key`/2, … of one run of a view. Thread-safe."""

    def __init__(self, scope: str, key: str) -> None:
        self._scope = scope
        # Leave room for the number by replacing a long key with its digest.
        self._prefix = key if len(key) <= MAX_KEY_LENGTH - 10 else codec.digest(key).hex()
        self._lock = threading.Lock()  # protects the fields below
        self._count = 0
        self._unfinished: list[NumberedCall] = []  # in the order of their numbers

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Within this context, commands that are proposed without a key get one of these."""
        token = _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)

    def next_name(self) -> IdempotencyName:
        """Return the key that a new call would get."""
        return IdempotencyName(self._scope, f"{self._prefix}/{self._count + 1}")

    @contextmanager
    def attempt(self, digest: bytes, proposal_id: str) -> Iterator[NumberedCall]:
        """Wrap one proposal. Unless the caller sets `has_succeeded`, the next equal call counts as its retry."""
        with self._lock:
            call = self._find_or_add(digest, proposal_id)
            call.is_running = True
        try:
            yield call
        except OutcomeUnknown as error:
            call.proposal_id = error.proposal_id
            raise
        finally:
            with self._lock:
                call.is_running = False

    def _find_or_add(self, digest: bytes, proposal_id: str) -> NumberedCall:
        self._unfinished = [call for call in self._unfinished if not call.has_succeeded]
        equal = [call for call in self._unfinished if call.digest == digest and not call.is_running]
        if equal:
            return next((call for call in equal if proposal_id and call.proposal_id == proposal_id), equal[0])
        call = NumberedCall(self.next_name(), digest)
        self._count += 1
        self._unfinished.append(call)
        return call

    def note_success(self, proposal_id: str) -> None:
        """outcome() has reported that a proposal took effect, so an equal call is a new one from now on."""
        with self._lock:
            self._unfinished = [call for call in self._unfinished if call.proposal_id != proposal_id]


_current: ContextVar[NumberedKeys | None] = ContextVar("raftlog_numbered_keys", default=None)


def current_keys() -> NumberedKeys | None:
    return _current.get()
