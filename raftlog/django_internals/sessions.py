"""What a Django session holds in memory."""

from __future__ import annotations

import copy
from typing import Any, Final

from django.contrib.sessions.backends.base import SessionBase

from raftlog.utils.upstream import require

require(SessionBase, "_session_cache", "_session_key", "accessed", "modified")

# The attributes that a view can change. Logging in creates a new key.
_STATE: Final = ("_session_cache", "_session_key", "accessed", "modified")


class SessionState:
    """A copy of what the session holds now. `session` is None in a project without sessions."""

    def __init__(self, session: Any) -> None:
        self._session = session
        self._values = {name: copy.deepcopy(getattr(session, name)) for name in _STATE if hasattr(session, name)}

    def restore(self) -> None:
        if hasattr(self._session, "_session_cache"):
            del self._session._session_cache  # Django loads the data again when it is needed
        for name, value in self._values.items():
            setattr(self._session, name, value)
