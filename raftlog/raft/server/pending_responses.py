"""The leader's responses to forwarded commits, which wait for their outcomes (rule: primary first).

The follower can then answer its caller without hearing of the commit and applying the entry. Monitor: held.
"""

from collections import deque

from raftlog.raft.server.ports import ForwardResponse, Outcome


class PendingResponses:
    def __init__(self) -> None:
        self._waiting: deque[tuple[int, ForwardResponse, list[bytes]]] = deque()  # by last index, with their keys
        self._by_key: dict[bytes, ForwardResponse] = {}

    def __contains__(self, key: bytes) -> bool:
        return key in self._by_key

    def add(self, response: ForwardResponse, keys: list[bytes]) -> None:
        """Keep the response to a request whose payloads, with these keys, have all been appended."""
        self._waiting.append((response.first_index + len(keys) - 1, response, keys))
        self._by_key.update(dict.fromkeys(keys, response))

    def take_due(self, index: int, outcomes: list[Outcome]) -> list[ForwardResponse]:
        """Add outcomes to their responses, and return those whose entries end at or before `index`."""
        for outcome in outcomes:
            if (response := self._by_key.pop(outcome.key, None)) is not None:
                response.outcomes.append(outcome)
        due = []
        while self._waiting and self._waiting[0][0] <= index:
            _, response, keys = self._waiting.popleft()
            due.append(response)
            for key in keys:  # one without an outcome gets it when the follower applies its entry
                if self._by_key.get(key) is response:
                    del self._by_key[key]
        return due

    def clear(self) -> None:
        self._waiting.clear()
        self._by_key.clear()
