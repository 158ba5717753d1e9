"""The labels of the log's latest entries, which a page needs when it is loaded."""

from collections import deque
from collections.abc import Sequence
from typing import Any

from demo_site.room.labels import NEW_LEADER, OTHER

KEPT = 60


class RecentEntries:
    """Adds each label to `view` under its own key, "entry:<index>:<term>".

    The page's headline is the newest request to the bank, so one request stays however many other entries follow it.
    """

    def __init__(self, view: dict[str, Any]) -> None:
        self._view = view
        self._entries: deque[tuple[int, int]] = deque()  # index and term, the newest last
        self._older_request = ""  # its key

    def add(self, index: int, term: int, label: Sequence[str]) -> None:
        if key_of(index, term) in self._view:  # each new leader reports the latest entries again
            return
        self._view[key_of(index, term)] = label
        self._entries.append((index, term))
        if len(self._entries) > KEPT:
            self._remove_oldest()

    def _remove_oldest(self) -> None:
        index, term = self._entries.popleft()
        key = key_of(index, term)
        is_replaced = any(other <= index and its_term > term for other, its_term in self._entries)
        if is_replaced or self._view[key][0] in (NEW_LEADER, OTHER):
            del self._view[key]
        else:
            self._view.pop(self._older_request, None)
            self._older_request = key


def key_of(index: int, term: int) -> str:
    return f"entry:{index}:{term}"
